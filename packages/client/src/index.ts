// The package's public API: `import { connect } from "quorate-client"`.
// `npm run reference` fails when a signature names a type that is not exported here.

export type { Fields, Logger } from "../../../src/base/log.ts";
export type { CallOptions, MessageStream } from "../../../src/client/rpc/call-engine.ts";
export type { Auth } from "../../../src/client/rpc/generated/auth.ts";
export type { Cluster } from "../../../src/client/rpc/generated/cluster.ts";
export type { Maintenance } from "../../../src/client/rpc/generated/maintenance.ts";
export type { Kv } from "../../../src/client/rpc/kv.ts";
export type { Lease } from "../../../src/client/rpc/lease.ts";
export type { Isolation } from "../../../src/client/rpc/stm.ts";
export type { Watch, WatchCreate } from "../../../src/client/rpc/watch.ts";
export type { Watcher } from "../../../src/client/rpc/watcher.ts";
export type { ClientTls, Pem, PemText } from "../../../src/net/grpc/client-tls.ts";
/** The protobuf messages and enums that `etcd.raw` uses. */
export * as messages from "../../../src/wire/generated/api-messages.ts";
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
export type { Store } from "./store.ts";
export type { Transaction, TransactionOptions } from "./transaction.ts";
export type { LeaseOptions, SharedLease } from "./ttl.ts";
export type { Changes, Pairs, PutOptions, UpdateOptions } from "./writes.ts";
