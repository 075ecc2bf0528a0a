// A simulated client. It sends requests to its current member and checks each response against the
// oracle. Requests and responses have network latency, so a response can arrive after the member
// that sent it has crashed.

import { diskFull } from "../../../src/server/admission/space-budget.ts";
import type { Member } from "../../../src/server/member/member.ts";
import { DISPUTED_ERROR } from "../../../src/server/replication/internal-error.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { NOT_WAITING } from "../../../src/wire/request-outcomes.ts";
import { Code, type RpcError } from "../../../src/wire/status.ts";
import type { SimRandom } from "../sim-random.ts";
import type { SimCluster } from "./cluster.ts";
import { trackRequestId } from "./request-ids.ts";
import { checkResponse, type SentRequest } from "./responses.ts";
import { SimCall, SlowCall } from "./sim-call.ts";
import type { SimNode } from "./sim-node.ts";
import { Violation } from "./violation.ts";

/** Longer than any server-side timeout. */
const CLIENT_TIMEOUT_MS = 12_000;
const LATENCY_MS: readonly [number, number] = [0.1, 1];

/** Undefined if the outcome is unknown. */
export type Result = Uint8Array | RpcError | undefined;

function isOutage(result: Result): boolean {
  if (result instanceof Uint8Array) return false;
  return (
    result === undefined ||
    [Code.Unavailable, Code.DeadlineExceeded].some((code) => code === result.code)
  );
}

export class SimClient {
  readonly number: number;
  readonly cluster: SimCluster;
  readonly random: SimRandom;
  node: SimNode;
  /** The common name in the client's certificate. Empty if it has no certificate. */
  username = "root";
  /** False for a client whose owner checks the responses itself. */
  checksResponses = true;
  /** If set, large responses are streamed, and this returns the pause before each chunk. */
  nextPauseMs: (() => number) | undefined;
  lastSent: SentRequest | undefined;
  timeoutMs: number = CLIENT_TIMEOUT_MS;

  constructor(number: number, cluster: SimCluster, random: SimRandom) {
    this.number = number;
    this.cluster = cluster;
    this.random = random;
    this.node = random.pick(cluster.nodes);
  }

  /** Returns a client of the same member whose responses are not checked against the oracle. */
  unchecked(username = "root"): SimClient {
    const client = new SimClient(this.number, this.cluster, this.random);
    return Object.assign(client, { node: this.node, username, checksResponses: false });
  }

  /** Chooses a random member, possibly the same one. */
  switchMember(): void {
    const up = this.cluster.upNodes;
    this.node = this.random.pick(up.length > 0 ? up : this.cluster.nodes);
  }

  send(name: string, path: string, request: Uint8Array, done: (result: Result) => void): void {
    const { cluster, node } = this;
    const { schedule } = cluster.world;
    const { oracle } = cluster;
    const sent: SentRequest = {
      name: `c${this.number} at m${node.number}: ${name}`,
      path,
      request,
      username: this.username,
      sentAtMs: schedule.nowMs,
      revisionBefore: oracle.revision,
      indexBefore: oracle.index,
      compactRevisionBefore: oracle.clientCompactRevision,
      requestId: undefined,
    };
    this.lastSent = sent;
    let isDone = false;
    const end = (result: Result, text: string): void => {
      if (isDone) return;
      isDone = true;
      cluster.trace.add(`${sent.name} -> ${text}`);
      if (isOutage(result)) cluster.count("unavailable");
      else if (text.endsWith("too many requests")) cluster.count("overloaded");
      done(result);
    };
    schedule.after(this.timeoutMs, () => end(undefined, "no response"));
    schedule.after(this.random.between(...LATENCY_MS), () => {
      if (!node.isReady) {
        schedule.after(1, () => end(undefined, "connection refused"));
        return;
      }
      node.machine.clock.whenAwake(() => this.#arrive(node, sent, end));
    });
  }

  #arrive(node: SimNode, sent: SentRequest, end: (result: Result, text: string) => void): void {
    const { cluster } = this;
    const { member } = node;
    const method = node.methods?.get(sent.path);
    if (member === undefined || !node.isReady || method?.kind !== "unary") return;
    let isSynchronous = true;
    let syncResponse: Uint8Array | RpcError | undefined;
    const onResponse = (response: Uint8Array | RpcError): void => {
      const isForFullDisk = response === diskFull && cluster.mayLackSpaceForPuts;
      const isForDivergence = response === DISPUTED_ERROR && cluster.plan.faults.has("divergence");
      if (this.checksResponses && !isForFullDisk && !isForDivergence)
        checkResponse(cluster.oracle, member, sent, response);
      const isResponse = response instanceof Uint8Array;
      cluster.count(isResponse ? "responses" : "errors");
      const text = isResponse ? "ok" : response.message;
      cluster.world.schedule.after(this.random.between(...LATENCY_MS), () => end(response, text));
    };
    const recordOutcome = this.#trackOutcome(member, sent);
    const call = this.#newCall(node, (response) => {
      recordOutcome(response);
      node.openCalls.delete(call);
      if (isSynchronous) syncResponse = response;
      else onResponse(response);
    });
    node.openCalls.add(call);
    if (sent.path === Paths.KV.Put && !member.status.hasLeader) {
      this.#maybeAbandon(sent, call, () => end(undefined, "abandoned"));
    }
    const { request } = sent;
    trackRequestId(sent, () => method.handle(call, request, 0, request.length));
    isSynchronous = false;
    if (syncResponse !== undefined) onResponse(syncResponse);
  }

  /** Gives up on a put before the member does, unless the run compares timeouts with the status. */
  #maybeAbandon(sent: SentRequest, call: SimCall, onAbandoned: () => void): void {
    const { cluster } = this;
    if (cluster.plan.checksDiagnosis || cluster.plan.checksOutages || this.random.oneIn(2)) return;
    const onPutProposed = (): void =>
      cluster.fail(new Violation("an abandoned put is not proposed", sent.name));
    cluster.world.schedule.after(this.random.between(0, 1000), () => {
      if (call.isCanceled) return;
      onAbandoned();
      call.disconnect();
      Object.assign(sent, { onPutProposed });
    });
  }

  /** Counts how a request ends, as the transports do. Pass its response to the result. */
  #trackOutcome(member: Member, sent: SentRequest): (response: Uint8Array | RpcError) => void {
    const { world } = this.cluster;
    let counter = member.metrics.requests.counterFor(sent.path);
    const waitingSince = counter?.now ?? NOT_WAITING;
    world.schedule.after(Math.max(0, sent.sentAtMs + this.timeoutMs - world.nowMs), () => {
      counter?.recordAbandoned(waitingSince);
      counter = undefined;
    });
    return (response) => {
      counter?.recordResponse(response instanceof Uint8Array ? null : response, waitingSince);
      counter = undefined;
    };
  }

  #newCall(node: SimNode, done: (response: Uint8Array | RpcError) => void): SimCall {
    const { nextPauseMs, username, cluster } = this;
    if (nextPauseMs === undefined) return new SimCall(done, username);
    return new SlowCall(done, username, (read) => {
      cluster.count("check streamed response");
      node.machine.clock.after(nextPauseMs(), read);
    });
  }
}
