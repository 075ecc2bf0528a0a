// The throttle workload, and two properties of control keys (the keys that store settings): only
// root can change them, and root can always undo a setting.

import { THROTTLED_ERROR } from "../../../src/server/admission/admission.ts";
import { THROTTLE_PREFIX } from "../../../src/server/admission/throttle-keys.ts";
import {
  encodeThrottleAddRequest,
  encodeThrottleRemoveRequest,
} from "../../../src/wire/generated/messages/quorate.ts";
import {
  encodeAuthRoleAddRequest,
  encodeAuthRoleGrantPermissionRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import {
  decodeRangeRequest,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { ENABLE_AUTH_REQUESTS } from "./auth-workload.ts";
import type { SimCluster } from "./cluster.ts";
import { type Result, SimClient } from "./sim-client.ts";
import { require } from "./violation.ts";

type Done = (result: Result) => void;

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
const CONTROL_PREFIX = "quorate.io/";
const ALL_THROTTLES = {
  key: bytes(THROTTLE_PREFIX),
  rangeEnd: bytes(`${THROTTLE_PREFIX.slice(0, -1)}0`),
};
/** All simulated clients have this address, so the throttle also applies to root. */
const SELECTOR = { address: "127.0.0.1" };
const RETRY_MS = 500;
const ROOT_CAN_UNDO = "root can always undo a setting";

/** Enables authentication, with a user who may write every key but lacks the root role. */
const SETUP_REQUESTS: readonly (readonly [string, Uint8Array])[] = [
  ["UserAdd", encodeAuthUserAddRequest({ name: "app", password: "app" })],
  ["RoleAdd", encodeAuthRoleAddRequest({ name: "app" })],
  [
    "RoleGrantPermission",
    encodeAuthRoleGrantPermissionRequest({
      name: "app",
      perm: { permType: 2, key: bytes("\0"), rangeEnd: bytes("\0") },
    }),
  ],
  ["UserGrantRole", encodeAuthUserGrantRoleRequest({ user: "app", role: "app" })],
  ...ENABLE_AUTH_REQUESTS,
];

export class ControlKeyWorkload {
  readonly #cluster: SimCluster;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  act(client: SimClient, done: Done): void {
    const { plan, oracle } = this.#cluster;
    const { authStore } = oracle;
    if (!plan.operations.includes("auth") || client.random.oneIn(3)) this.#throttle(client, done);
    else if (authStore.isEnabled && authStore.userNames.includes("app")) this.#attack(client, done);
    else this.#setUp(client, 0, done);
  }

  #setUp(client: SimClient, step: number, done: Done): void {
    const [name, request] = SETUP_REQUESTS[step]!;
    client.send(name, `/etcdserverpb.Auth/${name}`, request, (result) => {
      if (result === undefined || step + 1 === SETUP_REQUESTS.length) done(result);
      else this.#setUp(client, step + 1, done);
    });
  }

  /** Adds a throttle as root, and removes it soon, so that the other workloads can continue. */
  #throttle(client: SimClient, done: Done): void {
    const { random } = client;
    const root = client.unchecked();
    const rate = random.oneIn(2) ? 0 : 1 + random.below(20);
    const readsPerSecond = rate % 2 === 0 ? 0 : rate;
    const limit = { block: rate === 0, writesPerSecond: rate, readsPerSecond };
    const durationMs = random.pick([-1, 500, 5000]);
    const request = encodeThrottleAddRequest({ selector: SELECTOR, ...limit, durationMs });
    root.send("add a throttle", Paths.Admin.ThrottleAdd, request, () => {
      this.#cluster.world.schedule.after(random.between(0, 300), () => undo(root, done));
    });
  }

  /** Tries to change a control key without the root role. */
  #attack(client: SimClient, done: Done): void {
    const { random } = client;
    const { oracle } = this.#cluster;
    const key = bytes(random.pick([`${THROTTLE_PREFIX}user=root`, "quorate.io/quotas/k/"]));
    const value = bytes(`rate=0&expires=${random.below(1e9)}`);
    const nested = { requestTxn: { success: [{ requestPut: { key, value } }] } };
    const deletion = random.pick([ALL_THROTTLES, { key: bytes("q"), rangeEnd: bytes("\0") }]);
    const [path, request] = random.pick([
      [Paths.KV.Put, encodePutRequest({ key, value })],
      [Paths.KV.Txn, encodeTxnRequest({ success: [nested] })],
      [Paths.KV.DeleteRange, encodeDeleteRangeRequest(deletion)],
    ] as const);
    const app = client.unchecked("app");
    const authRevision = oracle.authStore.revision;
    const knownRevision = app.node.member?.status.revision ?? 0;
    app.send("change a control key as app", path, request, (result) => {
      const { isEnabled, revision } = oracle.authStore;
      if (result !== undefined && isEnabled && revision === authRevision) {
        this.#cluster.count("check control keys");
        const changed = this.#controlKeyChangedBy(app.lastSent!.requestId, knownRevision);
        require(changed === undefined, "only root changes control keys", () =>
          `${path} ${changed}`);
      }
      done(result);
    });
  }

  /**
   * Ignores the deletion of a key that the member did not have at `knownRevision`. The permission
   * is checked before the proposal, so a delete of a wide range can overtake that key's creation.
   */
  #controlKeyChangedBy(requestId: string | undefined, knownRevision: number): string | undefined {
    const { oracle } = this.#cluster;
    const entry = oracle.expected(requestId ?? "");
    if (entry === undefined || oracle.revisionAt(entry.index - 1) === entry.revision)
      return undefined;
    return oracle.changes.find(
      ({ revision, key, kv, previous }) =>
        revision === entry.revision &&
        key.startsWith(CONTROL_PREFIX) &&
        (kv !== undefined || previous!.createRevision <= knownRevision),
    )?.key;
  }
}

/** Removes the throttle, with the admin API or by deleting its key. */
function undo(root: SimClient, done: Done): void {
  const { cluster, random } = root;
  const [path, request] = random.pick([
    [Paths.Admin.ThrottleRemove, encodeThrottleRemoveRequest({ selector: SELECTOR })],
    [Paths.KV.DeleteRange, encodeDeleteRangeRequest(ALL_THROTTLES)],
  ] as const);
  root.send("remove the throttle", path, request, (result) => {
    cluster.count("check undoing a setting");
    // A member that is far behind rejects writes with the same text, whatever the settings are.
    require(result !== THROTTLED_ERROR, ROOT_CAN_UNDO, () => `${path} is throttled`);
    done(result);
  });
}

/** Removes the throttles that are left when the faults have ended. */
export function removeThrottles(cluster: SimCluster, limitMs: number): void {
  const { oracle, world } = cluster;
  const range = decodeRangeRequest(encodeRangeRequest(ALL_THROTTLES));
  const root = new SimClient(0, cluster, world.random.fork("throttles")).unchecked();
  for (let leftMs = limitMs; oracle.range(range, oracle.revision).count > 0; leftMs -= RETRY_MS) {
    require(leftMs > 0, ROOT_CAN_UNDO, () => "a throttle cannot be removed");
    root.switchMember();
    undo(root, () => {});
    cluster.runFor(RETRY_MS);
  }
}
