// Generates random watch sessions on one stream, interleaved with writes. Watchers are created with
// every option, including duplicate IDs, empty ranges, and past and future revisions. Cancel
// requests target both existing and unknown watchers.

import fc from "fast-check";
import type {
  DeleteRangeRequestInit,
  PutRequestInit,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import type { TxnRequestInit } from "../../../src/wire/generated/messages/rpc-txn.ts";
import type {
  FilterType,
  WatchRequestInit,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import { bytes, deleteRange, key, put, txn } from "../../model/arbitraries.ts";

export type WatchStep =
  | { readonly kind: "put"; readonly request: PutRequestInit }
  | { readonly kind: "delete"; readonly request: DeleteRangeRequestInit }
  | { readonly kind: "txn"; readonly request: TxnRequestInit }
  | { readonly kind: "compact"; readonly revisionsAgo: number }
  | {
      readonly kind: "create";
      readonly revisionsAgo: number | undefined;
      readonly request: CreateRequest;
    }
  | { readonly kind: "control"; readonly request: WatchRequestInit };
type CreateRequest = Exclude<WatchRequestInit["createRequest"], Uint8Array | undefined>;

const ids = [0n, 0n, 0n, 0n, 1n, 2n, 3n, 7n, -1n, -5n, 2n ** 60n + 1n];

const create = fc.record({
  key,
  rangeEnd: fc.constantFrom("", "", "\0", "b", "c", "\xff").map(bytes),
  prevKv: fc.boolean(),
  progressNotify: fc.boolean(),
  fragment: fc.boolean(),
  watchId: fc.constantFrom(...ids),
  filters: fc.array(fc.constantFrom(0, 1, 7), { maxLength: 2 }) as fc.Arbitrary<FilterType[]>,
});
/** How many revisions back the watcher starts. A negative value is in the future. */
const revisionsAgo = fc.oneof(
  { weight: 2, arbitrary: fc.constant(undefined) },
  { weight: 3, arbitrary: fc.integer({ min: -3, max: 40 }) },
);
const control: fc.Arbitrary<WatchRequestInit> = fc.oneof(
  fc.constantFrom(...ids).map((watchId) => ({ cancelRequest: { watchId } })),
  fc.constant({ progressRequest: {} }),
);

export const watchSteps: fc.Arbitrary<WatchStep> = fc.oneof(
  { weight: 8, arbitrary: fc.record({ kind: fc.constant("put" as const), request: put }) },
  {
    weight: 3,
    arbitrary: fc.record({ kind: fc.constant("delete" as const), request: deleteRange }),
  },
  { weight: 4, arbitrary: fc.record({ kind: fc.constant("txn" as const), request: txn }) },
  {
    weight: 1,
    arbitrary: fc.record({ kind: fc.constant("compact" as const), revisionsAgo: fc.nat(20) }),
  },
  {
    weight: 4,
    arbitrary: fc.record({
      kind: fc.constant("create" as const),
      revisionsAgo,
      request: create,
    }),
  },
  { weight: 2, arbitrary: fc.record({ kind: fc.constant("control" as const), request: control }) },
);
