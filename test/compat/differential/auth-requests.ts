// Generates random changes to users, roles and permissions. There are few names, so that requests
// conflict. Many permission ranges share a start key, to exercise a quirk of etcd: its lookup finds
// only the first range with a given start key.

import fc from "fast-check";
import type { PermissionType } from "../../../src/wire/generated/messages/auth.ts";
import {
  encodeAuthRoleAddRequest,
  encodeAuthRoleDeleteRequest,
  encodeAuthRoleGetRequest,
  encodeAuthRoleGrantPermissionRequest,
  encodeAuthRoleListRequest,
  encodeAuthRoleRevokePermissionRequest,
  encodeAuthStatusRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserDeleteRequest,
  encodeAuthUserGetRequest,
  encodeAuthUserGrantRoleRequest,
  encodeAuthUserListRequest,
  encodeAuthUserRevokeRoleRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { bytes, KEYS } from "../../model/arbitraries.ts";
import type { Call } from "./requests.ts";

/** These users can log in. Other users are added and deleted during a run. */
export const USERS = ["root", "ann", "bo"] as const;

const { Auth } = Paths;
// Repeated values are drawn more often.
const user = fc.constantFrom(...USERS, "ann", "bo", "cy", "dé", "");
const role = fc.constantFrom(..."rrrrrrsssstt", "root", "tö", "");
const key = fc.constantFrom(...KEYS).map(bytes);
const rangeEnd = fc.constantFrom(...KEYS, "", "\0", "e", "f", "g", "h", "i", "j").map(bytes);
const permType = fc.constantFrom(0, 1, 2) as fc.Arbitrary<PermissionType>;
const options = fc.constant({ noPassword: true });

const call = <T>(
  path: string,
  encode: (request: T) => Uint8Array,
  request: fc.Arbitrary<T>,
): fc.Arbitrary<Call> => request.map((value) => ({ path, message: encode(value) }));

const permission = fc.record({ permType, key, rangeEnd });

const grants = [
  call(
    Auth.RoleGrantPermission,
    encodeAuthRoleGrantPermissionRequest,
    fc.record({ name: role, perm: permission }),
  ),
  call(Auth.UserGrantRole, encodeAuthUserGrantRoleRequest, fc.record({ user, role })),
];

const changes = [
  call(Auth.UserAdd, encodeAuthUserAddRequest, fc.record({ name: user, options })),
  call(Auth.RoleAdd, encodeAuthRoleAddRequest, fc.record({ name: role })),
  call(
    Auth.RoleRevokePermission,
    encodeAuthRoleRevokePermissionRequest,
    fc.record({ role, key, rangeEnd }),
  ),
  call(Auth.UserRevokeRole, encodeAuthUserRevokeRoleRequest, fc.record({ name: user, role })),
];

const rare = [
  call(Auth.RoleDelete, encodeAuthRoleDeleteRequest, fc.record({ role })),
  call(
    Auth.UserDelete,
    encodeAuthUserDeleteRequest,
    // Omits "ann" and "bo", because the test must still be able to log in as them.
    fc.record({ name: fc.constantFrom("root", "cy", "dé", "") }),
  ),
];

const queries = [
  call(Auth.UserGet, encodeAuthUserGetRequest, fc.record({ name: user })),
  call(Auth.RoleGet, encodeAuthRoleGetRequest, fc.record({ role })),
  call(Auth.UserList, encodeAuthUserListRequest, fc.constant({})),
  call(Auth.RoleList, encodeAuthRoleListRequest, fc.constant({})),
  call(Auth.AuthStatus, encodeAuthStatusRequest, fc.constant({})),
];

export const authCalls: fc.Arbitrary<Call> = fc.oneof(
  { weight: 12, arbitrary: fc.oneof(...grants) },
  { weight: 4, arbitrary: fc.oneof(...changes) },
  { weight: 1, arbitrary: fc.oneof(...rare) },
  { weight: 4, arbitrary: fc.oneof(...queries) },
);
