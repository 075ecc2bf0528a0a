// Everything that the published client (packages/client/) uses from src/. That package may import
// only this file, so this list shows which changes in src/ can affect it. Code in src/ imports the
// modules directly.

export {
  CONTROL_PREFIX,
  isUnselectedControlKey,
  overlapsControlKeys,
} from "../base/control-prefix.ts";
export { crc32c } from "../base/crc32c.ts";
export type { Fields, Logger } from "../base/log.ts";
export { CombinedAbort, offAbort, onAbort } from "../base/on-abort.ts";
export { type Clock, delay, type Timer } from "../io/io.ts";
export {
  CLIENT_IS_CLOSING,
  CONTEXT_DEADLINE_EXCEEDED,
  Unreachable,
} from "../net/grpc/client-errors.ts";
export type { ClientTls, Pem, PemText } from "../net/grpc/client-tls.ts";
export { type ErrorName, Errors } from "../wire/errors.ts";
export * as messages from "../wire/generated/api-messages.ts";
export { type Event, EventType, type KeyValue } from "../wire/generated/messages/kv.ts";
export type { RangeResponse } from "../wire/generated/messages/rpc-kv.ts";
export {
  type CompareInit,
  CompareResult,
  CompareTarget,
  type RequestOpInit,
  type TxnResponse,
} from "../wire/generated/messages/rpc-txn.ts";
export type { WatchResponse } from "../wire/generated/messages/rpc-watch.ts";
export { SESSION_EXPIRED } from "../wire/lock-queue.ts";
export { decodeUtf8 } from "../wire/protobuf/reader.ts";
export { concatBytes } from "../wire/protobuf/writer.ts";
export { Code, isError, isOutcomeUnknown, RpcError } from "../wire/status.ts";
export { codeName } from "../wire/status-text.ts";
export { withTimeout } from "./rpc/balancer.ts";
export { bytes } from "./rpc/bytes.ts";
export {
  type CallEngine,
  type CallOptions,
  type Calls,
  CLOSE_TIMEOUT_MS,
  type MessageStream,
  uploadAllowanceMs,
} from "./rpc/call-engine.ts";
export {
  Candidate,
  firstInQueue,
  observeElection,
  type QueueHead,
  throwIfUnleased,
} from "./rpc/candidate.ts";
export { dial } from "./rpc/dial.ts";
export { usesTls } from "./rpc/endpoint.ts";
export { startEndpointSync } from "./rpc/endpoint-sync.ts";
export { Auth } from "./rpc/generated/auth.ts";
export { Cluster } from "./rpc/generated/cluster.ts";
export { Maintenance } from "./rpc/generated/maintenance.ts";
export { isUnbounded, keyAfter, prefixEnd, SMALLEST_KEY } from "./rpc/key-range.ts";
export { Kv, MAX_TXN_OPS } from "./rpc/kv.ts";
export { Lease } from "./rpc/lease.ts";
export { type Page, type PageSource, readPages } from "./rpc/pager.ts";
export { CheckedKv } from "./rpc/response-checks.ts";
export { type HasEngine, Session } from "./rpc/session.ts";
export { Watch, type WatchCreate } from "./rpc/watch.ts";
export { Watcher } from "./rpc/watcher.ts";
