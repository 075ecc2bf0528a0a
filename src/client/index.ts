// The public interface of the package: `import { connect } from "quorate-client"`.
// `npm run reference` fails when a signature names a type that is not exported here.

export type { Fields, Logger } from "../base/log.ts";
export type { ClientTls, Pem, PemText } from "../net/grpc/client-tls.ts";
/** The messages and enums of `etcd.raw`. */
export * as messages from "../wire/generated/api-messages.ts";
export type { Auth } from "./auth.ts";
export type { CallOptions, MessageStream } from "./call-engine.ts";
export type { Cluster } from "./cluster.ts";
export type { BulkOptions, GetManyOptions } from "./etcd/bulk.ts";
export {
  binary,
  type Codec,
  json,
  type Schema,
  type SchemaIssue,
  type SchemaResult,
  utf8,
} from "./etcd/codec.ts";
export type { Emitter } from "./etcd/emitter.ts";
export { type ConnectOptions, connect, Etcd, type EtcdEvents } from "./etcd/etcd.ts";
export {
  type ClientErrorName,
  EtcdError,
  type EtcdErrorCode,
  type EtcdErrorOptions,
  isEtcdError,
} from "./etcd/etcd-error.ts";
export type { Held, Lead, Leadership, Lock } from "./etcd/holding.ts";
export type { Listing, ListOptions } from "./etcd/listing.ts";
export type { Mirror, MirrorEvents, MirrorOptions } from "./etcd/mirror.ts";
export type { RawApi } from "./etcd/raw-api.ts";
export type { RegisterOptions, Registration } from "./etcd/registration.ts";
export type {
  Entry,
  InvalidEntry,
  Key,
  LeaseId,
  ManyOptions,
  OnInvalid,
  ReadOptions,
  RequestOptions,
  StoreOptions,
  WriteOptions,
} from "./etcd/scope.ts";
export type { Store } from "./etcd/store.ts";
export type { Transaction, TransactionOptions } from "./etcd/transaction.ts";
export type { HoldOptions, SharedLease } from "./etcd/ttl.ts";
export type { Change, Watching, WatchOptions } from "./etcd/watching.ts";
export type { Changes, Pairs, PutOptions, UpdateOptions } from "./etcd/writes.ts";
export type { Kv } from "./kv.ts";
export type { Lease } from "./lease.ts";
export type { Maintenance } from "./maintenance.ts";
export type { Isolation } from "./stm.ts";
export type { Watch, WatchCreate } from "./watch.ts";
export type { Watcher } from "./watcher.ts";
