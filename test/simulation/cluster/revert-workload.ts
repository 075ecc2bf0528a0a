// The revert workload: runs the algorithm of `etcdctl revert` against the simulated cluster.
// Property: a revert writes only values that the keys really had at the target revision, even if
// the member that it reads from has a flipped bit in that revision.

import { latin1, latin1Bytes } from "../../../src/base/latin1.ts";
import { guardedTxn } from "../../../src/client/guarded-txn.ts";
import {
  CorruptedReadError,
  type KeyVersion,
  REVERT_ACTIONS,
  Revert,
  type RevertStore,
} from "../../../src/client/revert.ts";
import type { GuardedWrite } from "../../../src/client/write-batcher.ts";
import {
  decodeRangeChecksumResponse,
  encodeRangeChecksumRequest,
} from "../../../src/wire/generated/messages/quorate.ts";
import {
  decodePutResponse,
  decodeRangeRequest,
  decodeRangeResponse,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseTimeToLiveResponse,
  encodeLeaseTimeToLiveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  decodeTxnResponse,
  encodeTxnRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { flipValue } from "./bit-rot.ts";
import type { SimCluster } from "./cluster.ts";
import type { Nemesis } from "./nemesis.ts";
import { SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";
import { require } from "./violation.ts";

interface KeyRange {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
}

const CLIENT_KEYS: KeyRange = { key: latin1Bytes("k"), rangeEnd: latin1Bytes("l") };
/** Below `Plan.firstKey`. */
const RESERVED_KEY: KeyRange = { key: latin1Bytes("\0r"), rangeEnd: latin1Bytes("\0s") };
/** Longer than the longest interval between two commits of the database. */
const COMMIT_WAIT_MS = 1200;
const OPTIONS = { actions: REVERT_ACTIONS, detachExpiredLeases: true, maxListedKeys: 0 };

/** A request that failed or got no response. It ends the revert, as it would end the command. */
class RequestFailure extends Error {}

export class RevertWorkload {
  #latest: SimRevert | undefined;

  /** Reverts the clients' keys to a recent revision, unless a revert is running. */
  act(client: SimClient): void {
    if (this.#latest?.hasEnded === false) return;
    const target = Math.max(1, client.cluster.oracle.revision - client.random.below(30));
    this.#latest = new SimRevert(client.unchecked(), CLIENT_KEYS, target);
  }
}

/**
 * The "historyRot" fault: overwrites a key, flips a bit in the old value on the victim, and reverts
 * the key through that member. No other client reads the key's history, so the revert is the first
 * to meet the corruption.
 */
export function revertCorruptedHistory(
  cluster: SimCluster,
  preferred: SimNode,
  nemesis: Nemesis,
): boolean {
  const node = cluster.chooseVictim(preferred);
  if (node?.isReady !== true) return false;
  const operator = new SimClient(0, cluster, nemesis.random).unchecked();
  operator.node = node;
  const put = (value: Uint8Array, then: (revision: number) => void): void => {
    const request = encodePutRequest({ key: RESERVED_KEY.key, value });
    operator.send("put a key to revert", Paths.KV.Put, request, (result) => {
      if (result instanceof Uint8Array) then(decodePutResponse(result).header!.revision);
    });
  };
  const oldValue = latin1Bytes(`old value ${cluster.world.nowMs}.`);
  put(oldValue, (target) => {
    put(latin1Bytes("new value"), () => {
      nemesis.later(COMMIT_WAIT_MS, () => {
        if (flipValue(cluster, node, oldValue)) new SimRevert(operator, RESERVED_KEY, target);
      });
    });
  });
  return true;
}

/** One revert, which starts when it is constructed. */
class SimRevert {
  hasEnded = false;
  readonly #operator: SimClient;
  readonly #keys: KeyRange;
  readonly #target: number;
  /** An unexpected error of the revert, which `#resume` throws in the simulation. */
  #failure: unknown;

  constructor(operator: SimClient, keys: KeyRange, target: number) {
    this.#operator = operator;
    this.#keys = keys;
    this.#target = target;
    this.#resume(() => void this.#run());
  }

  async #run(): Promise<void> {
    const baseRevision = this.#operator.cluster.oracle.revision;
    const store: RevertStore = {
      readTarget: () => this.#read(this.#target),
      readBase: () => this.#read(baseRevision),
      targetChecksum: async () => {
        const request = encodeRangeChecksumRequest({ ...this.#keys, revision: this.#target });
        const response = await this.#call(Paths.Admin.RangeChecksum, request);
        return decodeRangeChecksumResponse(response).checksum;
      },
      leaseExists: async (id) => {
        const request = encodeLeaseTimeToLiveRequest({ id });
        const response = await this.#call(Paths.Lease.LeaseTimeToLive, request);
        return decodeLeaseTimeToLiveResponse(response).ttl !== -1;
      },
      write: (writes) => this.#write(writes),
    };
    try {
      const revert = new Revert(store, { ...OPTIONS, prefix: "" });
      await revert.plan();
      await revert.apply(() => {});
    } catch (error) {
      const isJustified = error instanceof CorruptedReadError && this.#keys === RESERVED_KEY;
      if (!isJustified && !(error instanceof RequestFailure)) this.#failure = error;
    }
    this.hasEnded = true;
  }

  async *#read(revision: number): AsyncGenerator<KeyVersion> {
    const request = encodeRangeRequest({ ...this.#keys, revision });
    const { kvs } = decodeRangeResponse(await this.#call(Paths.KV.Range, request));
    for (const kv of kvs) yield { ...kv, key: latin1(kv.key), value: latin1(kv.value) };
  }

  async #write(writes: readonly GuardedWrite[]): Promise<boolean[]> {
    this.#operator.cluster.count("check reverted values");
    for (const { key, put } of writes) {
      const range = decodeRangeRequest(encodeRangeRequest({ key: latin1Bytes(key) }));
      const [kv] = this.#operator.cluster.oracle.range(range, this.#target).kvs;
      require(put?.value ===
        (kv && latin1(kv.value)), "a revert writes the original values", () => {
        return `${key} at revision ${this.#target} was not ${put?.value.slice(0, 20)}`;
      });
    }
    const request = encodeTxnRequest({ success: writes.map(guardedTxn) });
    const { responses } = decodeTxnResponse(await this.#call(Paths.KV.Txn, request));
    return responses.map(({ responseTxn }) => responseTxn!.succeeded);
  }

  #call(path: string, request: Uint8Array): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      this.#operator.send(`revert ${path}`, path, request, (result) => {
        this.#resume(() => {
          if (result instanceof Uint8Array) resolve(result);
          else reject(new RequestFailure(result?.message));
        });
      });
    });
  }

  /** Calls `settle`, and lets the revert run until it has sent its next request or has ended. */
  #resume(settle: () => void): void {
    this.#operator.cluster.whileFrozen(async () => {
      settle();
      await new Promise(setImmediate);
      if (this.#failure !== undefined) throw this.#failure;
    });
  }
}
