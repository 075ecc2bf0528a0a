// Routes peer requests other than Raft messages. Status codes and error messages match etcd's,
// because etcd members rely on them to distinguish "not found" from "try again".
//
//   GET  /version              GET /members            POST /members/promote/<ID in decimal>
//   GET  /downgrade/enabled    GET /members/hashkv     POST /leases, /leases/internal
//
// Quorate adds these paths:
//
//   path                    implemented in
//   /quorate/rpc/           peer-methods.ts
//   /quorate/leases         leases/renewal-batch.ts
//   /quorate/join/          additions/auto-join/protocol.ts

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, PeerRequest, PeerResponse } from "../../io/io.ts";
import { attemptRpc, type Task, type TaskScope } from "../../io/task.ts";
import { idText, type Members } from "../../state/members.ts";
import type { KeyValueHash } from "../../state/mvcc/hash.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { RpcError } from "../../wire/status.ts";
import type { Authentication } from "../auth/authentication.ts";
import { type LearnerPromotion, NOT_LEARNER_MESSAGE } from "../cluster/learner-promotion.ts";
import type { LeaseClock } from "../leases/clock.ts";
import { RENEWAL_BATCH_PATH } from "../leases/renewal-batch.ts";
import { handleLeaseRenewal, handleRenewalBatch, handleTimeToLive } from "../leases/requests.ts";
import {
  encodePeerMembers,
  JOIN_PREFIX,
  jsonResponse,
  methodNotAllowed,
  textResponse,
} from "../peer-http.ts";
import { PEER_RPC_PREFIX, type PeerRpcServer } from "../peer-rpc.ts";
import type { AppliedWait } from "../replication/applied-wait.ts";
import type { ReadWaiter } from "../replication/reads.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { AutoJoinHooks } from "./hooks.ts";

interface PeerRequestsDeps {
  readonly hashKv: (revision: number) => Task<KeyValueHash>;
  readonly tasks: TaskScope;
  readonly clock: Clock;
  readonly log: Logger;
  readonly clusterId: bigint;
  readonly options: { readonly electionMs: number };
  readonly state: State;
  readonly members: Members;
  readonly metrics: ServerMetrics;
  readonly leaseClock: LeaseClock;
  readonly promotion: LearnerPromotion;
  readonly auth: Pick<Authentication, "checkAdminCall">;
  readonly applied: AppliedWait;
  readonly status: { readonly isQuarantined: boolean };
  readonly rpc: Pick<PeerRpcServer, "handle">;
  /** Undefined without --auto-join. */
  readonly autoJoin: Pick<AutoJoinHooks, "handleRequest"> | undefined;
  /** Returns true if a linearizable read can be served now. Otherwise calls `waiter` later. */
  readonly readyOrWait: (waiter: ReadWaiter) => boolean;
}

type Respond = (response: PeerResponse) => void;

const CLUSTER_ID = "x-etcd-cluster-id";
const PROMOTE_PREFIX = "/members/promote/";
const MAX_ID = 2n ** 64n - 1n;

export class PeerRequests {
  readonly #deps: PeerRequestsDeps;
  readonly #clusterHeader: Readonly<Record<string, string>>;

  constructor(deps: PeerRequestsDeps) {
    this.#deps = deps;
    this.#clusterHeader = { [CLUSTER_ID]: idText(deps.clusterId) };
  }

  /** Handles a request. Calls `respond` once, usually before it returns. */
  handle(request: PeerRequest, respond: Respond): void {
    const path = request.path.split("?", 1)[0]!;
    if (path.startsWith(PEER_RPC_PREFIX)) {
      this.#deps.rpc.handle(request, respond);
      return;
    }
    // A quarantined member is out of service, because its database is corrupted.
    if (this.#deps.status.isQuarantined && path !== "/version") {
      respond(textResponse(503, "member is quarantined"));
      return;
    }
    if (path.startsWith(PROMOTE_PREFIX)) {
      this.#requireMethod("POST", request, respond, () => this.#promote(path, request, respond));
      return;
    }
    if (path.startsWith(JOIN_PREFIX) && this.#deps.autoJoin !== undefined) {
      this.#deps.autoJoin.handleRequest(request, respond);
      return;
    }
    switch (path) {
      case "/version":
        this.#requireMethod("GET", request, respond, () => respond(this.#version()));
        break;
      case "/members":
        this.#requireMethod("GET", request, respond, () => respond(this.#members()));
        break;
      case "/members/hashkv":
        this.#requireMethod("GET", request, respond, () => this.#hashKv(request, respond));
        break;
      case "/downgrade/enabled":
        this.#requireMethod("GET", request, respond, () => this.#downgradeEnabled(respond));
        break;
      case RENEWAL_BATCH_PATH:
        this.#requireMethod("POST", request, respond, () =>
          handleRenewalBatch(this.#deps, request.body, respond),
        );
        break;
      case "/leases":
      case "/leases/internal":
        this.#lease(path, request, respond);
        break;
      default:
        respond(textResponse(404, "404 page not found"));
    }
  }

  #requireMethod(method: string, request: PeerRequest, respond: Respond, handle: () => void): void {
    if (request.method === method) handle();
    else respond(methodNotAllowed(method));
  }

  #withClusterId(response: PeerResponse): PeerResponse {
    return { ...response, headers: { ...response.headers, ...this.#clusterHeader } };
  }

  #version(): PeerResponse {
    const { members, state } = this.#deps;
    const etcdcluster = members.clusterVersion ?? "not_decided";
    const storage = state.storageVersion ?? "unknown";
    return jsonResponse(200, JSON.stringify({ etcdserver: ETCD_VERSION, etcdcluster, storage }));
  }

  #members(): PeerResponse {
    return this.#withClusterId(jsonResponse(200, encodePeerMembers(this.#deps.members.all())));
  }

  /**
   * Handles a MemberPromote call that a peer has forwarded. Coming from a peer does not authorize
   * the request: it must carry the auth token of an administrator.
   */
  #promote(path: string, { headers = {} }: PeerRequest, respond: Respond): void {
    const { promotion, log, auth } = this.#deps;
    // Present the request's headers as the metadata of a gRPC call without a client certificate.
    const denial = auth.checkAdminCall({
      metadata: (name) => headers[name],
      transport: "grpc",
      clientInfo: { commonName: "", remoteAddress: "" },
    });
    if (denial !== null) {
      log.warn("failed to promote a member", { error: denial.message });
      respond(this.#withClusterId(failedPromotion(denial)));
      return;
    }
    const text = path.slice(PROMOTE_PREFIX.length);
    const id = /^\d+$/.test(text) ? BigInt(text) : -1n;
    if (id < 0n || id > MAX_ID) {
      respond(this.#withClusterId(textResponse(404, `member ${text} not found in cluster`)));
      return;
    }
    promotion.promote(id, (result) => {
      if (!(result instanceof RpcError)) {
        respond(this.#withClusterId(jsonResponse(200, encodePeerMembers(result))));
        return;
      }
      log.warn("failed to promote a member", { "member-id": idText(id), error: result.message });
      respond(this.#withClusterId(failedPromotion(result)));
    });
  }

  #downgradeEnabled(respond: Respond): void {
    const { readyOrWait, members } = this.#deps;
    const ready = (): void => {
      const body = Buffer.from(String(members.downgrade.enabled));
      const headers = { "content-type": "text/plain" };
      respond(this.#withClusterId({ status: 200, headers, body }));
    };
    const fail = ({ message }: RpcError): void =>
      respond(this.#withClusterId(textResponse(500, `failed linearized read: ${message}`)));
    if (readyOrWait({ ready, fail })) ready();
  }

  #hashKv(request: PeerRequest, respond: Respond): void {
    const { clusterId, hashKv, log, state, tasks } = this.#deps;
    const requestClusterId = request.headers?.[CLUSTER_ID] ?? "";
    if (requestClusterId !== "" && requestClusterId !== idText(clusterId)) {
      respond(textResponse(412, "cluster ID mismatch"));
      return;
    }
    const revision = revisionOf(request.body);
    if (revision instanceof Error) {
      log.warn("failed to unmarshal request", { error: revision });
      respond(textResponse(400, "error unmarshalling request"));
      return;
    }
    if (revision > 0 && revision <= state.mvcc.compactRevision) state.compaction.onHashRequested();
    const onHash = (result: KeyValueHash | RpcError): void => {
      if (result instanceof RpcError) {
        const error = storeErrorText(result);
        log.warn("failed to get hashKV", { "requested-revision": revision, error });
        respond(textResponse(400, error));
        return;
      }
      // Go's encoding/json leaves zero values out, so do the same.
      const body = {
        header: withoutZeros({ revision: state.mvcc.currentRevision }),
        ...withoutZeros({
          hash: result.hash,
          compact_revision: result.compactRevision,
          hash_revision: result.revision,
        }),
      };
      respond(this.#withClusterId(jsonResponse(200, JSON.stringify(body))));
    };
    tasks.serve("HashKV", attemptRpc(hashKv(revision)), onHash, Errors.Stopped);
  }

  #lease(path: string, request: PeerRequest, respond: Respond): void {
    if (request.method !== "POST") respond(textResponse(405, "Method Not Allowed"));
    else if (path === "/leases") handleLeaseRenewal(this.#deps, request.body, respond);
    else handleTimeToLive(this.#deps, request.body, respond);
  }
}

/**
 * Returns the response for a failed promotion. Peers use the status code and the error message to
 * decide whether to retry.
 */
function failedPromotion(error: RpcError): PeerResponse {
  if (error === Errors.MemberNotFound) return textResponse(404, "membership: ID not found");
  if (error === Errors.MemberNotLearner) return textResponse(412, NOT_LEARNER_MESSAGE);
  if (error === Errors.LearnerNotReady) return textResponse(412, error.message);
  return jsonResponse(500, '{"message":"Internal Server Error"}');
}

function revisionOf(body: Uint8Array | undefined): number | Error {
  try {
    const parsed: unknown = JSON.parse(Buffer.from(body ?? []).toString("utf8"));
    if (typeof parsed !== "object" || parsed === null) throw new SyntaxError("not an object");
    const { revision = 0 } = parsed as { readonly revision?: unknown };
    if (typeof revision !== "number" || !Number.isInteger(revision)) {
      throw new SyntaxError("the revision is not an integer");
    }
    return revision;
  } catch (error) {
    return error as Error;
  }
}

function withoutZeros(fields: Readonly<Record<string, number>>): Record<string, number> {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== 0));
}

/**
 * Returns the error message without the "etcdserver: " prefix, which etcd omits from the store
 * errors that it sends to peers.
 */
function storeErrorText({ message }: RpcError): string {
  return message.replace(/^etcdserver: /, "");
}
