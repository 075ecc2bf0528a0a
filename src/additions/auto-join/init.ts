// The protocol of `etcd init`, which is the only way to create a cluster with --auto-join:
//
//   probe all founders ─► if all are empty, prepare each in turn ─► bootstrap the first
//                      ─► probe until a majority runs the new cluster
//
// The other founders bootstrap by themselves when they find the cluster that they have prepared, so
// the first founder's bootstrap is the single commit point. Before it, nothing has happened that
// another attempt could not overwrite. docs/internals/auto-join.md has the safety argument.

import type { Clock, Network, Random } from "../../io/io.ts";
import { attempt, race, sleep, type Task } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { clusterIdOf } from "../../server/cluster/identity.ts";
import type { MemberOptions } from "../../server/options.ts";
import { idText, type MemberRecord } from "../../state/members.ts";
import { foundersOf, type ProbeResults, probeAll } from "./founders.ts";
import { JoinChannel, JoinRejection, JoinStatus, RETRY_MS } from "./protocol.ts";

interface InitOptions extends Pick<MemberOptions, "initialCluster"> {
  /** Undefined if peer TLS alone authenticates the requests. */
  readonly secret: string | undefined;
  readonly timeoutMs: number;
  /** Called after each round that ends without an outcome. */
  readonly onWaiting: (reason: string) => void;
}

interface InitIo {
  readonly clock: Clock;
  readonly random: Random;
  readonly network: Pick<Network, "request">;
}

export type InitOutcome =
  | { readonly kind: "created"; readonly clusterId: bigint }
  | { readonly kind: "exists"; readonly clusterId: bigint }
  | { readonly kind: "failed"; readonly reason: string };

type RoundResult = InitOutcome | { readonly kind: "wait"; readonly reason: string };

export class ClusterInit {
  readonly #clock: Clock;
  readonly #options: InitOptions;
  readonly #channel: JoinChannel;
  readonly #founders: readonly MemberRecord[];
  /** The cluster that the first founder was asked to bootstrap, whether or not it has responded. */
  #requestedId: bigint | undefined;
  #waitReason = "not all founders have responded";

  constructor(io: InitIo, options: InitOptions) {
    this.#clock = io.clock;
    this.#options = options;
    this.#channel = new JoinChannel(io, options.secret);
    this.#founders = foundersOf(options.initialCluster);
  }

  run(): Task<InitOutcome> {
    return race([this.#runRounds(), this.#timeOut()]);
  }

  *#timeOut(): Task<InitOutcome> {
    yield* sleep(this.#clock, this.#options.timeoutMs);
    return { kind: "failed", reason: `timed out: ${this.#waitReason}` };
  }

  *#runRounds(): Task<InitOutcome> {
    for (;;) {
      const result = yield* this.#runRound();
      if (result.kind !== "wait") return result;
      this.#waitReason = result.reason;
      this.#options.onWaiting(result.reason);
      yield* sleep(this.#clock, RETRY_MS);
    }
  }

  *#runRound(): Task<RoundResult> {
    const { running, empty, failures } = yield* probeAll(this.#channel, this.#founders);
    const other = running.find(({ state }) => state.clusterId !== this.#requestedId);
    if (other !== undefined) return { kind: "exists", clusterId: other.state.clusterId };
    if (running.length >= quorumOf(this.#founders.length))
      return { kind: "created", clusterId: running[0]!.state.clusterId };
    if (failures.length > 0)
      return { kind: "wait", reason: `not all founders are responding (${failures.join("; ")})` };
    return running.length > 0 ? STARTING : yield* this.#create(empty);
  }

  *#create(empty: ProbeResults["empty"]): Task<RoundResult> {
    const members = empty.map(({ peer, state }) => ({ ...peer, id: state.self.id }));
    const clusterId = clusterIdOf(members.map(({ id }) => id));
    // The requested cluster may have served clients, so this run must not create another.
    if ((this.#requestedId ?? clusterId) !== clusterId) {
      return {
        kind: "failed",
        reason: "a founder has lost its data while the cluster was created",
      };
    }
    const tickets: bigint[] = [];
    // Stopping at the first failure makes concurrent runs compete only for the first founder.
    for (const { peer, state } of empty) {
      const query = { ticket: idText(state.ticket) };
      const request = { action: "prepare", members, query } as const;
      const result = yield* attempt(this.#channel.send(peer.peerUrls, request));
      if (result instanceof Error) return rejectedBy(peer, result);
      if (result.isEmpty) tickets.push(result.ticket);
      else return { kind: "exists", clusterId: result.clusterId };
    }
    this.#requestedId = clusterId;
    const first = this.#founders[0]!;
    const request = { action: "bootstrap", query: { ticket: idText(tickets[0]!) } } as const;
    const result = yield* attempt(this.#channel.send(first.peerUrls, request));
    return result instanceof Error ? rejectedBy(first, result) : STARTING;
  }
}

const STARTING: RoundResult = { kind: "wait", reason: "the founders are starting the cluster" };

function rejectedBy({ name }: MemberRecord, error: Error): RoundResult {
  const isFinal = error instanceof JoinRejection && error.status === JoinStatus.Unfit;
  return { kind: isFinal ? "failed" : "wait", reason: `${name} is not ready: ${error.message}` };
}
