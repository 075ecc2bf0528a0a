// The services of etcd's API as they are, for our own programs and tests. Users of the package have
// `Etcd` (store/etcd.ts) instead.
//
//   const client = new Client({ endpoints: ["127.0.0.1:2379"] });
//   await client.kv.put({ key: bytes("name"), value: bytes("value") });
//   const { kvs } = await client.kv.range({ key: bytes("name") });
//   client.close();
//
// Requests and responses are the messages of the protocol; omitted fields are zero, keys and values
// are bytes. Calls fail with an `RpcError` that has the server's `code` and `message`.

import { Auth } from "./auth.ts";
import type { CallEngine, CallOptions } from "./call-engine.ts";
import { Cluster } from "./cluster.ts";
import { type ClientOptions, dial } from "./dial.ts";
import { Kv } from "./kv.ts";
import { Lease } from "./lease.ts";
import { Maintenance } from "./maintenance.ts";
import { Watch, type WatchCreate } from "./watch.ts";
import { Watcher } from "./watcher.ts";

/**
 * Connects to all endpoints with the first call and distributes calls over the ready ones. If a
 * member fails, the client retries reads at another member. It retries a write only if certainly no
 * member has processed it.
 */
export class Client {
  readonly kv: Kv;
  readonly watch: Watch;
  readonly lease: Lease;
  readonly cluster: Cluster;
  readonly maintenance: Maintenance;
  readonly auth: Auth;
  /** Sends all calls of this client; sessions and transactions use it, too. */
  readonly caller: CallEngine;

  /** @throws RpcError when there are no endpoints */
  constructor(options: ClientOptions) {
    const caller = dial(options);
    this.caller = caller;
    this.kv = new Kv(caller);
    this.watch = new Watch(caller);
    this.lease = new Lease(caller);
    this.cluster = new Cluster(caller);
    this.maintenance = new Maintenance(caller);
    this.auth = new Auth(caller);
  }

  /** Watches a key or a range on a stream of its own, and resumes after connection loss. */
  watcher(create: WatchCreate, options?: CallOptions): Watcher {
    return new Watcher(this.caller, create, options);
  }

  /** Closes all connections; pending calls fail. */
  close(): void {
    this.caller.close();
  }
}
