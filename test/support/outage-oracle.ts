// The oracle that the simulator and the parity test share. Under any combination of faults:
//
// - If a client has been failing for 30 s, the status is not HEALTHY.
// - If no write has committed for 30 s, the condition of a critical alert is met.
//
// It knows only what the clients experienced, and nothing about the faults. An outage may end while
// the status is being queried, so a wrong-looking answer counts only if the outage then continues.

import { isCriticalAlertMet, type Scrape } from "./critical-alerts.ts";

export const OUTAGE_MS = 30_000;
/** A failure at one member does not show that all still fail, so every client gets another try. */
const WRITE_OUTAGE_CONFIRMATION_MS = 12_000;

const NOT_HEALTHY = "status is not HEALTHY while clients are failing";
const ALERT_IS_MET = "a critical alert's condition is met while no write commits";

interface Outage {
  readonly sinceMs: number;
  hasMetElection?: boolean;
  /** Becomes a violation if a request that is sent at `confirmAtMs` or later fails too. */
  suspicion?: { readonly confirmAtMs: number; readonly rule: string; readonly detail: string };
}

interface Attempt {
  readonly client: string;
  readonly isWrite: boolean;
  readonly sentMs: number;
  readonly isOk: boolean;
}

/** The outages that had lasted for `OUTAGE_MS` when a query began. */
export interface DueOutages {
  readonly clients: readonly (readonly [name: string, outage: Outage])[];
  readonly writes: Outage | undefined;
}

export class OutageOracle {
  readonly #onViolation: (rule: string, detail: string) => void;
  readonly #clients = new Map<string, Outage>();
  #writes: Outage | undefined;
  #committedMs = Number.NEGATIVE_INFINITY;

  constructor(onViolation: (rule: string, detail: string) => void) {
    this.#onViolation = onViolation;
  }

  /** Records the result of a request. A client that fails must keep trying. */
  record({ client, isWrite, sentMs, isOk }: Attempt, nowMs: number): void {
    if (isOk) {
      this.#clients.delete(client);
      if (isWrite) this.onCommit(nowMs);
      return;
    }
    const outage = this.#clients.get(client) ?? { sinceMs: sentMs };
    this.#clients.set(client, outage);
    this.#confirm(outage, sentMs);
    if (!isWrite) return;
    this.#writes ??= { sinceMs: Math.max(sentMs, this.#committedMs) };
    this.#confirm(this.#writes, sentMs);
  }

  /** Records a commit, even one that no client has learned of. */
  onCommit(nowMs: number): void {
    this.#writes = undefined;
    this.#committedMs = nowMs;
  }

  /** Called before a failure is recorded whose cause arose after the last status. */
  onNewCause(client: string): void {
    delete this.#clients.get(client)?.suspicion;
  }

  /** One election may follow a recovery that the client has missed. More are part of its outage. */
  onLeaderChanged(client: string): void {
    const outage = this.#clients.get(client);
    if (outage?.suspicion === undefined || outage.hasMetElection) return;
    outage.hasMetElection = true;
    this.onNewCause(client);
  }

  /** Called when a client stops for good. */
  forget(client: string): void {
    this.#clients.delete(client);
  }

  due(nowMs: number): DueOutages {
    const isDue = ({ sinceMs }: Outage): boolean => nowMs - sinceMs >= OUTAGE_MS;
    return {
      clients: [...this.#clients].filter(([, outage]) => isDue(outage)),
      writes: this.#writes !== undefined && isDue(this.#writes) ? this.#writes : undefined,
    };
  }

  /** Checks a status that was requested after `due` and has just arrived. */
  checkStatus(
    { clients }: DueOutages,
    status: { name: string; value: string },
    nowMs: number,
  ): void {
    if (status.value !== "HEALTHY") return;
    for (const [client, outage] of clients) {
      const detail = `${client} had been failing for ${seconds(nowMs - outage.sinceMs)}, but ${status.name} was HEALTHY`;
      outage.suspicion ??= { confirmAtMs: nowMs, rule: NOT_HEALTHY, detail };
    }
  }

  /** Checks scrapes of all members that were requested after `due` and have just arrived. */
  checkAlerts({ writes }: DueOutages, scrapes: readonly Scrape[], nowMs: number): void {
    if (writes === undefined || isCriticalAlertMet(scrapes)) return;
    const detail = `no alert after ${seconds(nowMs - writes.sinceMs)} without a commit`;
    const confirmAtMs = nowMs + WRITE_OUTAGE_CONFIRMATION_MS;
    writes.suspicion ??= { confirmAtMs, rule: ALERT_IS_MET, detail };
  }

  #confirm({ suspicion }: Outage, sentMs: number): void {
    if (suspicion === undefined || sentMs < suspicion.confirmAtMs) return;
    this.#onViolation(suspicion.rule, suspicion.detail);
  }
}

function seconds(durationMs: number): string {
  return `${Math.round(durationMs / 1000)} s`;
}
