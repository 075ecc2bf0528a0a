// The package's public API: `import { connect } from "quorate-client"`.
// `npm run reference` fails when a signature names a type that is not exported here.

export type { Fields, Logger } from "../base/log.ts";
export type { ClientTls, Pem, PemText } from "../net/grpc/client-tls.ts";
/** The protobuf messages and enums that `etcd.raw` uses. */
export * as messages from "../wire/generated/api-messages.ts";
export type { CallOptions, MessageStream } from "./rpc/call-engine.ts";
export type { Auth } from "./rpc/generated/auth.ts";
export type { Cluster } from "./rpc/generated/cluster.ts";
export type { Maintenance } from "./rpc/generated/maintenance.ts";
export type { Kv } from "./rpc/kv.ts";
export type { Lease } from "./rpc/lease.ts";
export type { Isolation } from "./rpc/stm.ts";
export type { Watch, WatchCreate } from "./rpc/watch.ts";
export type { Watcher } from "./rpc/watcher.ts";
export type { BulkOptions, GetManyOptions } from "./store/bulk.ts";
export type { Change, ChangeStream, WatchOptions } from "./store/change-stream.ts";
export {
  binary,
  type Codec,
  json,
  type Schema,
  type SchemaIssue,
  type SchemaResult,
  utf8,
} from "./store/codec.ts";
export type { Emitter } from "./store/emitter.ts";
export { type ConnectOptions, connect, Etcd, type EtcdEvents } from "./store/etcd.ts";
export {
  type ClientErrorName,
  EtcdError,
  type EtcdErrorCode,
  type EtcdErrorOptions,
  isEtcdError,
} from "./store/etcd-error.ts";
export type { Listing, ListOptions } from "./store/listing.ts";
export type {
  Election,
  Leadership,
  Lock,
  Ownership,
} from "./store/locks.ts";
export type { Mirror, MirrorEvents, MirrorOptions } from "./store/mirror.ts";
export type { RawApi } from "./store/raw-api.ts";
export type { RegisterOptions, Registration } from "./store/registration.ts";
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
} from "./store/scope.ts";
export type { Store } from "./store/store.ts";
export type { Transaction, TransactionOptions } from "./store/transaction.ts";
export type { LeaseOptions, SharedLease } from "./store/ttl.ts";
export type { Changes, Pairs, PutOptions, UpdateOptions } from "./store/writes.ts";
