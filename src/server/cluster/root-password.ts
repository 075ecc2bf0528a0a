// Implements --root-password-file: a member that starts while authentication is disabled gives the
// root user that password and enables authentication, before it serves any client. A new cluster is
// therefore never open, and neither is one that has formed again after losing all of its disks.
//
// The member proposes the same entries as `etcdctl user add` and `etcdctl auth enable` would, so
// etcd members apply them too. All members of a new cluster do this concurrently, and any of them
// may crash halfway, so every step can be repeated. The entries name no user. Once authentication
// is enabled, apply rejects them, so a delayed entry cannot undo a later change of the password.

import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { attempt, sleep, type Task } from "../../io/task.ts";
import { type AuthStore, ROOT } from "../../state/auth/auth-store.ts";
import {
  encodeAuthEnableRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
  encodeAuthUserDeleteRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { type InternalWriter, proposeInternal } from "../admission/internal-write.ts";
import type { Authentication } from "../auth/authentication.ts";

/** Delay before another attempt, because proposals fail immediately while there is no leader. */
const RETRY_MS = 200;

interface RootPasswordDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly authStore: AuthStore;
  readonly auth: Pick<Authentication, "hashOwnPassword">;
  readonly admission: InternalWriter;
}

/** Returns once authentication is enabled. Changes nothing if it already is. */
export function* ensureAuthEnabled(deps: RootPasswordDeps, rootPassword: string): Task {
  const { clock, log, authStore } = deps;
  if (authStore.isEnabled) return;
  log.info("setting the root password and enabling authentication");
  while (!authStore.isEnabled) {
    const result = yield* attempt(enableAuth(deps, rootPassword));
    // An attempt also fails if another member has finished first.
    if (result instanceof Error && !authStore.isEnabled) {
      log.warn("failed to enable authentication; retrying", { error: result.message });
      yield* sleep(clock, RETRY_MS);
    }
  }
}

function* enableAuth({ authStore, auth, admission }: RootPasswordDeps, password: string): Task {
  const propose = (field: number, request: Uint8Array) =>
    proposeInternal(admission, field, request);
  const root = { name: ROOT, hashedPassword: yield* auth.hashOwnPassword(password) };
  // A user that was created with --no-password cannot be given a password.
  if (authStore.user(ROOT)?.options?.noPassword === true) {
    yield* propose(RequestField.AuthUserDelete, encodeAuthUserDeleteRequest({ name: ROOT }));
  }
  // If this fails because the user exists, the next entry sets the password.
  yield* attempt(propose(RequestField.AuthUserAdd, encodeAuthUserAddRequest(root)));
  yield* propose(RequestField.AuthUserChangePassword, encodeAuthUserChangePasswordRequest(root));
  const grant = encodeAuthUserGrantRoleRequest({ user: ROOT, role: ROOT });
  yield* propose(RequestField.AuthUserGrantRole, grant);
  yield* propose(RequestField.AuthEnable, encodeAuthEnableRequest({}));
}
