// The package's public API: `import { connect } from "quorate-client"`.
// `npm run reference --prefix tools/lint` fails when a signature names a type that is not exported.

export type {
  Auth,
  CallOptions,
  ClientTls,
  Cluster,
  Fields,
  Kv,
  Lease,
  Logger,
  Maintenance,
  MessageStream,
  Pem,
  PemText,
  Watch,
  WatchCreate,
  Watcher,
} from "../../../src/client/index.ts";
/** The protobuf messages and enums that `etcd.raw` uses. */
export { messages } from "../../../src/client/index.ts";
export type { BulkOptions, GetManyOptions } from "./bulk.ts";
export type { Change, ChangeStream, WatchOptions } from "./change-stream.ts";
export {
  binary,
  type Codec,
  json,
  type Schema,
  type SchemaIssue,
  type SchemaResult,
  utf8,
} from "./codec.ts";
export type { Emitter } from "./emitter.ts";
export { type ConnectOptions, connect, Etcd, type EtcdEvents } from "./etcd.ts";
export {
  type ClientErrorName,
  EtcdError,
  type EtcdErrorCode,
  type EtcdErrorOptions,
  isEtcdError,
} from "./etcd-error.ts";
export type { Listing, ListOptions } from "./listing.ts";
export type {
  Election,
  Leadership,
  Lock,
  Ownership,
} from "./locks.ts";
export type { Mirror, MirrorEvents, MirrorOptions } from "./mirror.ts";
export type { RawApi } from "./raw-api.ts";
export type { RegisterOptions, Registration } from "./registration.ts";
export type {
  DecodeOptions,
  Entry,
  InvalidEntry,
  Key,
  LeaseId,
  OnInvalid,
  ReadOptions,
  RequestOptions,
  StoreOptions,
  WriteOptions,
} from "./scope.ts";
export type { Isolation } from "./stm.ts";
export type { Store } from "./store.ts";
export type { Transaction, TransactionOptions } from "./transaction.ts";
export type { LeaseOptions, SharedLease } from "./ttl.ts";
export type { Changes, Pairs, PutOptions, UpdateOptions } from "./writes.ts";
