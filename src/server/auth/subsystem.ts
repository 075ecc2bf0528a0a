// Builds authentication, and the re-authorization of long-running calls.

import type { MemberCore } from "../core.ts";
import type { Waiter } from "../replication/proposals.ts";
import { Authentication } from "./authentication.ts";
import { Lockouts } from "./lockouts.ts";
import type { PasswordHasher } from "./passwords.ts";
import { Reauthorizer } from "./reauthorizer.ts";

export interface AuthSubsystem {
  readonly auth: Authentication;
  readonly reauthorizer: Reauthorizer;
  readonly lockouts: Lockouts;
}

interface AuthSubsystemDeps {
  readonly writer: { writeInternal(field: number, request: Uint8Array, waiter: Waiter): void };
  readonly hasher: PasswordHasher | undefined;
  readonly peerVersions: () => readonly string[];
  readonly areFilesDeleted: () => boolean;
}

export function createAuth(
  core: MemberCore,
  { writer, hasher, peerVersions, areFilesDeleted }: AuthSubsystemDeps,
): AuthSubsystem {
  const reauthorizer = new Reauthorizer(core);
  const lockouts = new Lockouts(core.clock);
  const auth = new Authentication({
    ...core,
    admission: writer,
    hasher,
    peerVersions,
    areFilesDeleted,
    lockouts,
    onPermissionsReduced: () => reauthorizer.recheckAll(),
  });
  return { auth, reauthorizer, lockouts };
}
