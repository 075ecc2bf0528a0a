// Generates the parity test's schedule from a seed.
//
// A schedule is a cluster configuration and a few episodes. Each episode starts with a healthy
// cluster and a known leader, so that a fault hits the same role and the same clients in every run:
//
//   move-leader ─ clients start ─ WARM_UP_MS ─ faults and actions ─ repair ─ clients stop ─ checks
//
// All loads are paced, so that several clusters can share a small host.

import { SimRandom } from "../../simulation/sim-random.ts";

export const MEMBERS: readonly number[] = [0, 1, 2];
/** How long the clients run before the faults begin. */
export const WARM_UP_MS = 3000;
const EPISODES = 2;
const MIB = 2 ** 20;

export interface Schedule {
  readonly seed: number;
  readonly hasTls: boolean;
  /** Between members. */
  readonly rttMs: number;
  /** Members truncate their logs often, so a short absence already requires a snapshot. */
  readonly hasShortLog: boolean;
  readonly quotaBytes: number | undefined;
  readonly memoryLimitBytes: number | undefined;
  /** Each member's CPU limit. */
  readonly millicores?: number | undefined;
  /** The members that run Quorate in the mixed cluster. */
  readonly migrated: readonly number[];
  readonly episodes: readonly Episode[];
}

export interface Episode {
  readonly leader: number;
  /** At most one per member. They begin together, and last for `faultMs`. */
  readonly faults: readonly Fault[];
  readonly faultMs: number;
  /** A member without a fault, to which the operator connects. */
  readonly bystander: number;
  /** Run in sequence while the faults last. */
  readonly actions: readonly Action[];
  readonly clients: readonly ClientSpec[];
}

/**
 * "partition" isolates the member, and "broken link" separates it only from the next member. After
 * "lost disk", the operator replaces the member.
 */
const FAULT_KINDS = [
  "kill",
  "graceful stop",
  "pause",
  "slow disk",
  "hung disk",
  "partition",
  "broken link",
  "lost disk",
] as const;
type FaultKind = (typeof FAULT_KINDS)[number];
/** Disk faults are drawn more often, because Quorate handles them differently from etcd. */
const WEIGHTED_FAULT_KINDS: readonly FaultKind[] = [
  ...FAULT_KINDS,
  "slow disk",
  "slow disk",
  "hung disk",
  "hung disk",
];
const ABSENCES: readonly FaultKind[] = ["kill", "graceful stop", "pause", "partition"];

export interface Fault {
  readonly kind: FaultKind;
  readonly member: number;
}

/** "churn" writes and compacts more than a tight quota holds, which simulates a long absence. */
export type Action = "compact" | "defrag" | "snapshot" | "move-leader" | "churn";

/** test/compat/parity-clients implements the kinds. */
interface ClientSpec {
  readonly name: string;
  readonly kind:
    | "put"
    | "get"
    | "burst"
    | "dump"
    | "scan"
    | "abandon"
    | "watch"
    | "lease"
    | "lock"
    | "probe";
  readonly transport: "grpc" | "json";
  readonly members: readonly number[];
  /** From the start of the episode. Default: 0. */
  readonly startMs?: number;
  /** Default: until the episode ends. For "lease", the period in which the leases are granted. */
  readonly durationMs?: number;
  /** Per request. */
  readonly timeoutMs?: number;
  readonly perSecond?: number;
  /** The most requests in flight. Default: unlimited. */
  readonly concurrency?: number;
  readonly valueBytes?: number;
  /** How fast the client reads from its socket. Default: unlimited. */
  readonly bytesPerSecond?: number;
  readonly ttlSeconds?: number;
}

export function generateSchedule(seed: number): Schedule {
  const random = new SimRandom(seed);
  const hasShortLog = !random.oneIn(3);
  const odd = random.pick(MEMBERS);
  return {
    seed,
    hasTls: random.oneIn(2),
    rttMs: random.oneIn(6) ? 20 : 0,
    hasShortLog,
    quotaBytes: random.oneIn(3) ? 32 * MIB : undefined,
    // etcd keeps its whole log in memory, and must fit too.
    memoryLimitBytes: random.oneIn(3) ? (hasShortLog ? 256 : 512) * MIB : undefined,
    migrated: random.oneIn(2) ? [odd] : MEMBERS.filter((member) => member !== odd),
    episodes: Array.from({ length: EPISODES }, (_, at) =>
      generateEpisode(random.fork(`${at}`), hasShortLog),
    ),
  };
}

/**
 * Adapts a schedule to the large fixture, which would not fit its limits. The fixture also has
 * authentication, with which the JSON gateway rejects the clients' certificate.
 */
export function forLargeFixture(schedule: Schedule): Schedule {
  return { ...schedule, hasTls: false, quotaBytes: undefined, memoryLimitBytes: undefined };
}

/** Adapts a schedule to etcd 3.5.1, which has no flag for a short log and so needs more memory. */
export function forOldEtcd(schedule: Schedule): Schedule {
  return { ...schedule, hasShortLog: false, memoryLimitBytes: undefined };
}

function generateEpisode(random: SimRandom, hasShortLog: boolean): Episode {
  const faults: Fault[] = [];
  let bystanders = MEMBERS;
  for (let count = random.pick([0, 1, 1, 1, 1, 1, 2, 2, 2]); count > 0; count--) {
    const member = random.pick(bystanders);
    bystanders = bystanders.filter((other) => other !== member);
    // Only the last fault loses a disk, because a replacement needs the other two members.
    const kinds = WEIGHTED_FAULT_KINDS.filter((kind) => count === 1 || kind !== "lost disk");
    faults.push({ kind: random.pick(kinds), member });
  }
  const actions = (["compact", "defrag", "snapshot"] as Action[]).filter(() => random.oneIn(2));
  if (random.oneIn(4)) actions.push("move-leader");
  if (faults.length === 1 && ABSENCES.includes(faults[0]!.kind) && random.oneIn(2))
    actions.push("churn");
  const episode = {
    leader: random.pick(MEMBERS),
    faults,
    faultMs: actions.includes("churn") ? 12_000 : random.pick([8000, 8000, 12_000]),
    bystander: random.pick(bystanders),
    // Without a quorum, each action would only wait for its timeout.
    actions: faults.length === 2 ? actions.slice(-1) : actions,
  };
  return { ...episode, clients: generateClients(random, episode, hasShortLog) };
}

function generateClients(
  random: SimRandom,
  episode: Omit<Episode, "clients">,
  hasShortLog: boolean,
): ClientSpec[] {
  const clients: ClientSpec[] = [];
  const add = (
    kind: ClientSpec["kind"],
    members: readonly number[],
    options: Partial<ClientSpec> = {},
  ): void => {
    const transport = options.transport ?? random.pick(["grpc", "json"] as const);
    const target = members.length === 1 ? nameOf(members[0]!) : "all";
    clients.push({ name: `${kind}:${transport}:${target}`, kind, transport, members, ...options });
  };
  const bystander = [episode.bystander];
  const steady = { perSecond: 3, timeoutMs: random.pick([1000, 3000]) };
  // A slow voter delays a failover by two syncs. The random election timeout would then decide
  // whether the shortest leases survive, in etcd too.
  const { faults, leader } = episode;
  const hasSlowFailover =
    faults.some(
      ({ kind, member }) => member === leader && kind !== "slow disk" && kind !== "graceful stop",
    ) && faults.some(({ kind }) => kind === "slow disk");
  const shortTtlSeconds = hasSlowFailover ? 7 : 5;
  const ttlsSeconds = {
    grpc: [shortTtlSeconds - 1, shortTtlSeconds],
    json: [shortTtlSeconds, 10, 10],
  };
  for (const transport of ["grpc", "json"] as const) {
    add("put", MEMBERS, { ...steady, transport, valueBytes: random.pick([100, 10_000]) });
    add("lease", bystander, {
      transport,
      ttlSeconds: random.pick(ttlsSeconds[transport]),
      durationMs: WARM_UP_MS - 1000,
    });
  }
  add("get", MEMBERS, steady);
  // A stream stays on the member that the Go client picks at random, so these name their member.
  add("watch", bystander, { transport: "grpc" });
  if (random.oneIn(2)) add("lock", bystander, { transport: "grpc", timeoutMs: steady.timeoutMs });
  for (const member of MEMBERS) {
    const fault = episode.faults.find((fault) => fault.member === member)?.kind;
    // A probe that waits for a hung disk to recover would count the member as ready meanwhile.
    const timeoutMs = fault === "hung disk" ? 1000 : 3000;
    add("probe", [member], { transport: "json", perSecond: 1, timeoutMs });
    // The watchers of a stopping member would only measure how long its shutdown takes.
    if (fault === "graceful stop") continue;
    // An absent member that misses the churn needs a snapshot, which cancels its watches. etcd
    // avoids that only by chance, because it keeps its log for 30 s after an earlier snapshot.
    if (fault !== undefined && hasShortLog && episode.actions.includes("churn")) continue;
    add("watch", [member], { transport: "json" });
  }
  if (!random.oneIn(3) && !episode.actions.includes("churn")) {
    const load = random.oneIn(4)
      ? { valueBytes: 100, perSecond: 100 }
      : { valueBytes: 100_000, perSecond: 40 };
    const timing = { startMs: WARM_UP_MS + 4000, durationMs: 2000, timeoutMs: 3000 };
    add("burst", bystander, { ...load, ...timing, transport: "grpc", concurrency: 4 });
  }
  if (!random.oneIn(3)) {
    const member = random.oneIn(3) ? random.pick(MEMBERS) : episode.bystander;
    const bytesPerSecond = random.oneIn(4) ? 0 : 150_000;
    add("dump", [member], { startMs: WARM_UP_MS - 1000, bytesPerSecond, timeoutMs: 60_000 });
  }
  if (random.oneIn(3)) add("abandon", MEMBERS, { perSecond: 2, timeoutMs: random.pick([3, 20]) });
  const absent = episode.faults.find(({ kind }) => ABSENCES.includes(kind));
  if (absent !== undefined && random.oneIn(4)) {
    const timing = { startMs: WARM_UP_MS + episode.faultMs - 1000, timeoutMs: 5000 };
    add("scan", [absent.member], { ...timing, transport: "json", perSecond: 4, concurrency: 16 });
  }
  return clients;
}

function nameOf(member: number): string {
  return `m${member + 1}`;
}

/** Returns a line for the configuration, and one for each episode. */
export function describeSchedule({ episodes, migrated, seed: _, ...settings }: Schedule): string[] {
  const enabled = Object.entries(settings).filter(([, value]) => value);
  return [
    [...enabled.map((entry) => entry.join("=")), `migrated=${migrated.map(nameOf)}`].join(" "),
    ...episodes.map(({ leader, faults, faultMs, actions, bystander }, at) => {
      const injected = faults.map(({ kind, member }) => `${kind} of ${nameOf(member)}`);
      return (
        `episode ${at + 1}: ${nameOf(leader)} leads; ${injected.join(" and ") || "no fault"} for ${faultMs / 1000} s; ` +
        `${actions.join(", ") || "no action"} through ${nameOf(bystander)}`
      );
    }),
  ];
}
