// The public interface of `quorate-client/core`, the entry for small bundles.

export { loadTls } from "./dial.ts";
export { binary, type Codec, json, utf8 } from "./etcd/codec.ts";
export { CoreEtcd, type CoreOptions, connect } from "./etcd/core-etcd.ts";
export type { CoreStore, ReadOptions } from "./etcd/core-store.ts";
export { EtcdError, type EtcdErrorCode, isEtcdError } from "./etcd/etcd-error.ts";
export type { Entry, Key, StoreOptions, WriteOptions } from "./etcd/scope.ts";
export type { Change, Watching, WatchOptions } from "./etcd/watching.ts";
