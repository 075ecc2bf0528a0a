// Collects what a health report needs from other members: their reports, the comparison of their
// checksums, and the versions of those that run etcd. A round of probes needs no quorum.

import { KeyedMap } from "../../base/keyed-map.ts";
import { PeerError } from "../../io/peer-error.ts";
import { all, race, sleep, type Task, waitFor } from "../../io/task.ts";
import {
  MAX_REPORT_GAP_MS,
  type PeerContact,
  type PeerStatus,
  STATUS_TIMEOUT_MS,
} from "../../server/cluster/peer-status.ts";
import { fetchVersions } from "../../server/cluster/version-monitor.ts";
import type { MemberCore } from "../../server/core.ts";
import type { ComparisonResult } from "../../server/integrity/consistency-check.ts";
import type { IntegritySubsystem } from "../../server/integrity/subsystem.ts";
import type { MaintenanceSubsystem } from "../../server/maintenance/subsystem.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { largestPrefixesText } from "../usage/usage.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import type { LinkMonitor } from "./link-monitor.ts";
import type { HistoryObservation } from "./observation.ts";

/**
 * A report does not wait longer than this for the scan that finds the key with the most history.
 */
const MAX_KEY_SCAN_WAIT_MS = 250;

/** The results of one round of probes. */
export interface Probes {
  readonly startedMs: number;
  /** The commit index at `startedMs`. */
  readonly commitIndex: number;
  readonly responses: ReadonlyMap<bigint, PeerContact | PeerError>;
  /** The versions of members that run Go etcd and therefore send no report. */
  readonly goEtcdVersions: ReadonlyMap<bigint, string>;
  readonly comparison: ComparisonResult;
  /** Present while a member cuts the history short. */
  readonly history: HistoryObservation | undefined;
}

interface ProberDeps
  extends Pick<MemberCore, "clock" | "log" | "network" | "memberId" | "state" | "raft"> {
  readonly peerStatus: Pick<PeerStatus, "poll" | "lastContact">;
  readonly integrity: Pick<IntegritySubsystem, "consistency">;
  readonly maintenance: Pick<MaintenanceSubsystem, "report">;
  readonly usage: Pick<UsageMonitor, "scanTopKeys">;
  readonly links: Pick<LinkMonitor, "isResponding">;
}

export class Prober {
  readonly #deps: ProberDeps;
  /** Outlasts a round, so that a member that is down keeps its version. */
  readonly #goEtcdVersions = new KeyedMap<bigint, string>();

  constructor(deps: ProberDeps) {
    this.#deps = deps;
  }

  *probe(): Task<Probes> {
    const { clock, raft } = this.#deps;
    const { consistency } = this.#deps.integrity;
    const startedMs = clock.monotonicMs();
    const commitIndex = raft.commit;
    const [responses, comparison] = yield* all([this.#pollPeers(), consistency.compare()]);
    const history = yield* this.#observeHistory(responses);
    const goEtcdVersions = this.#goEtcdVersions;
    return { startedMs, commitIndex, responses, goEtcdVersions, comparison, history };
  }

  /** Finds out what fills the history, if a member has had to cut it short. */
  *#observeHistory(responses: Probes["responses"]): Task<HistoryObservation | undefined> {
    const { clock, maintenance, usage, state } = this.#deps;
    const peerReports = [...responses.values()].filter(isContact).map(({ report }) => report);
    if (![maintenance.report(), ...peerReports].some((report) => report?.retentionCutShort))
      return undefined;
    let largestKey: HistoryObservation["largestKey"];
    const scanned = waitFor((resume) => {
      usage.scanTopKeys((scan) => {
        largestKey = scan.largestHistory;
        resume();
      });
    });
    yield* race([scanned, sleep(clock, MAX_KEY_SCAN_WAIT_MS)]);
    return {
      largestKey,
      largestPrefixes: largestPrefixesText(state.mvcc.spaceUsage, Column.HistoryBytes),
    };
  }

  /** Polls the peers' status, and the versions of those that run etcd. */
  *#pollPeers(): Task<Probes["responses"]> {
    const { state } = this.#deps;
    const responses = yield* this.#pollStatus();
    const members = state.members.all().filter(({ id }) => {
      const response = responses.get(id);
      return isContact(response) && response.report === undefined;
    });
    const { clusterVersion } = state.members;
    const query = { ...this.#deps, members, clusterVersion, timeoutMs: STATUS_TIMEOUT_MS };
    for (const { id, versions } of yield* fetchVersions(query)) {
      if (versions !== undefined) this.#goEtcdVersions.set(id, versions.etcdserver);
    }
    return responses;
  }

  /**
   * Polls the peers' status. One timeout does not make a peer unreachable if the link probes show
   * that it is merely slow. Its previous response is used instead.
   */
  *#pollStatus(): Task<Probes["responses"]> {
    const { clock, peerStatus, links } = this.#deps;
    const startedMs = clock.monotonicMs();
    // The link probes keep a pooled connection open, and only a new one shows that TLS still works.
    const responses = yield* peerStatus.poll({ bypassesPool: true });
    for (const [id, response] of responses) {
      if (isContact(response) || response.kind !== "timeout") continue;
      const last = peerStatus.lastContact(id);
      const isRecent = last !== undefined && startedMs - last.atMs < MAX_REPORT_GAP_MS;
      if (isRecent && links.isResponding(id, startedMs)) responses.set(id, last);
    }
    return responses;
  }
}

export function isContact(response: PeerContact | PeerError | undefined): response is PeerContact {
  return response !== undefined && !(response instanceof PeerError);
}
