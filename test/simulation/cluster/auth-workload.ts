// The auth workload: enables and disables authentication and changes users, roles and passwords
// while other clients keep running. Every client presents a certificate with the common name
// "root", so it is authorized whenever that user exists. Certificates are ignored while
// authentication is disabled.

import {
  encodeAuthDisableRequest,
  encodeAuthEnableRequest,
  encodeAuthenticateRequest,
  encodeAuthRoleAddRequest,
  encodeAuthRoleDeleteRequest,
  encodeAuthRoleGrantPermissionRequest,
  encodeAuthRoleRevokePermissionRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
  encodeAuthUserDeleteRequest,
  encodeAuthUserGrantRoleRequest,
  encodeAuthUserRevokeRoleRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import type { SimRandom } from "../sim-random.ts";
import type { Result, SimClient } from "./sim-client.ts";

type Request = readonly [string, Uint8Array];

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

/** The requests that enable authentication, in order. */
export const ENABLE_AUTH_REQUESTS: readonly Request[] = [
  ["UserAdd", encodeAuthUserAddRequest({ name: "root", password: "root" })],
  ["UserGrantRole", encodeAuthUserGrantRoleRequest({ user: "root", role: "root" })],
  ["AuthEnable", encodeAuthEnableRequest({})],
];

export class AuthWorkload {
  #step = 0;

  act(client: SimClient, done: (result: Result) => void): void {
    const { random } = client;
    const next = ENABLE_AUTH_REQUESTS[this.#step++ % ENABLE_AUTH_REQUESTS.length]!;
    const [name, request] = random.oneIn(2) ? next : drawRequest(random);
    client.send(name, `/etcdserverpb.Auth/${name}`, request, done);
  }
}

function drawRequest(random: SimRandom): Request {
  const [name, role] = [random.pick(["ann", "ben", "root"]), random.pick(["r", "s"])];
  const password = random.pick(["x", "y"]);
  const [key, rangeEnd] = [bytes(random.pick(["k1", "k3"])), bytes(random.pick(["", "k5", "\0"]))];
  const perm = { permType: random.below(3) as 0, key, rangeEnd };
  return random.pick<Request>([
    ["AuthDisable", encodeAuthDisableRequest({})],
    ["Authenticate", encodeAuthenticateRequest({ name, password })],
    ["UserAdd", encodeAuthUserAddRequest({ name, password })],
    ["UserDelete", encodeAuthUserDeleteRequest({ name })],
    ["UserChangePassword", encodeAuthUserChangePasswordRequest({ name, password })],
    ["UserGrantRole", encodeAuthUserGrantRoleRequest({ user: name, role })],
    ["UserRevokeRole", encodeAuthUserRevokeRoleRequest({ name, role })],
    ["RoleAdd", encodeAuthRoleAddRequest({ name: role })],
    ["RoleDelete", encodeAuthRoleDeleteRequest({ role })],
    ["RoleGrantPermission", encodeAuthRoleGrantPermissionRequest({ name: role, perm })],
    ["RoleRevokePermission", encodeAuthRoleRevokePermissionRequest({ role, key, rangeEnd })],
  ]);
}
