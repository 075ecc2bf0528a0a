// The low-level client for etcd's gRPC services, used by Quorate's own commands and tests.
// Applications use `Etcd` (packages/client/src/etcd.ts) instead.
//
//   const client = new Client({ endpoints: ["127.0.0.1:2379"] });
//   await client.kv.put({ key: bytes("name"), value: bytes("value") });
//   const { kvs } = await client.kv.range({ key: bytes("name") });
//   client.close();
//
// Requests and responses are protobuf messages. Omitted fields are zero, and keys and values
// are bytes. Calls fail with an `RpcError` that has the server's `code` and `message`.

import type { CallEngine, CallOptions } from "./call-engine.ts";
import { type ClientOptions, dial } from "./dial.ts";
import { Auth } from "./generated/auth.ts";
import { Cluster } from "./generated/cluster.ts";
import { Maintenance } from "./generated/maintenance.ts";
import { Kv } from "./kv.ts";
import { Lease } from "./lease.ts";
import { Watch, type WatchCreate } from "./watch.ts";
import { Watcher } from "./watcher.ts";

/**
 * Connects to all endpoints on the first call and balances calls over those that are ready. If a
 * member fails, reads are retried on another member. A write is retried only if no member can have
 * processed it.
 */
export class Client {
  readonly kv: Kv;
  readonly watch: Watch;
  readonly lease: Lease;
  readonly cluster: Cluster;
  readonly maintenance: Maintenance;
  readonly auth: Auth;
  /** Executes all of this client's calls, including calls made by sessions and transactions. */
  readonly engine: CallEngine;

  /** @throws RpcError when there are no endpoints */
  constructor(options: ClientOptions) {
    const engine = dial(options);
    this.engine = engine;
    this.kv = new Kv(engine);
    this.watch = new Watch(engine);
    this.lease = new Lease(engine);
    this.cluster = new Cluster(engine);
    this.maintenance = new Maintenance(engine);
    this.auth = new Auth(engine);
  }

  /** Watches a key or range on a dedicated stream, and resumes after a lost connection. */
  watcher(create: WatchCreate, options?: CallOptions): Watcher {
    return new Watcher(this.engine, create, options);
  }

  /** Closes all connections; pending calls fail. */
  close(): void {
    this.engine.close();
  }
}
