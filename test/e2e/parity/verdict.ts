// Decides whether a cluster served its clients clearly worse than the baseline did.
//
// Election timeouts are random and the host is shared, so one pair of runs proves little. A
// difference counts only if the candidate's best run is clearly worse than the baseline's worst.

/** A value is clearly larger than another if it exceeds `other * factor + slack`. */
interface Tolerance {
  readonly factor: number;
  readonly slack: number;
  readonly isHigherBetter?: true;
}

const EXACT: Tolerance = { factor: 1, slack: 0 };
/** The slack covers the random part of an election timeout, and a client's request interval. */
const DURATION: Tolerance = { factor: 1.2, slack: 2000 };

const TOLERANCES: Readonly<Record<string, Tolerance>> = {
  /** Of a steady client, which sends one to three requests per second. */
  failedRequests: { factor: 1.2, slack: 4 },
  /** Of an operator's command, or of a client that sends a single request. */
  failedOperations: EXACT,
  /** The longest time between two of a client's successes. */
  outageMs: DURATION,
  /** Of a burst of fixed duration, so it measures throughput. */
  completedRequests: { factor: 2, slack: 10, isHigherBetter: true },
  lostLeases: EXACT,
  canceledWatches: EXACT,
  /** How long the large profile's watches need to deliver a write at the end of an episode. */
  watchLagMs: DURATION,
  alarms: EXACT,
  notReadyMs: DURATION,
  /** How long /readyz succeeded although writes through that member failed. */
  falselyReadyMs: DURATION,
  /** From the end of the faults until every member serves. Includes starting processes. */
  recoveryMs: { factor: 1.5, slack: 3000 },
};

/** What one client or operator action experienced in one episode. */
export interface Experience {
  /** By the names in `TOLERANCES`. A missing metric is 0. */
  readonly metrics: Readonly<Record<string, number>>;
  /** The number of occurrences of each error message. */
  readonly errors?: Readonly<Record<string, number>>;
}

/** For each completed episode of a run, the experiences by client name. */
export type Experiences = readonly Readonly<Record<string, Experience>>[];

export interface Difference {
  readonly episode: number;
  readonly client: string;
  readonly metric: string;
}

/** Returns the differences that hold across all runs, in the episodes that all have completed. */
export function findDifferences(
  baseline: readonly Experiences[],
  candidate: readonly Experiences[],
): Difference[] {
  const episodeCount = Math.min(...[...baseline, ...candidate].map(({ length }) => length));
  const compared = candidate[0]!
    .slice(0, episodeCount)
    .flatMap((clients, episode) =>
      Object.keys(clients).flatMap((client) =>
        Object.keys(TOLERANCES).map((metric) => ({ episode, client, metric })),
      ),
    );
  return compared.filter((difference) => {
    const { factor, slack, isHigherBetter } = TOLERANCES[difference.metric]!;
    const [larger, smaller] = isHigherBetter ? [baseline, candidate] : [candidate, baseline];
    return (
      Math.min(...valuesOf(difference, larger)) >
      Math.max(...valuesOf(difference, smaller)) * factor + slack
    );
  });
}

/** Returns the metric's value in each run that reached the episode. */
export function valuesOf(
  { episode, client, metric }: Difference,
  runs: readonly Experiences[],
): number[] {
  return runs
    .filter(({ length }) => length > episode)
    .map((run) => run[episode]![client]?.metrics[metric] ?? 0);
}
