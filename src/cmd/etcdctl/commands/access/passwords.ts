// Compares a file's passwords with the cluster's, although no API returns a password or its hash.
//
// A login answers the question, but only with authentication enabled, and it costs the member 50 ms
// of bcrypt. So `apply` ends by leaving a *receipt*: a role without permissions or users, named
//
//   etcdctl-apply/passwords/<auth revision>/<salt>/<scrypt of all the file's passwords together>
//
// Every change to a user or a role raises the auth revision. While the revision is still the
// receipt's, and the digest matches, every password is therefore known to be right. A concurrent
// change makes the receipt invalid from the start, because it names the revision that it expects.
//
// The receipt is a role and not a key, because only root can list roles. Other users could read a
// key and guess passwords offline, or write it and hide a change. One digest covers all passwords,
// because a slow hash for each would take as long as the logins, and a fast one could be cracked.

import { randomBytes, scryptSync } from "node:crypto";
import { NO_PASSWORD_USER_ERROR } from "../../../../state/auth/auth-store.ts";
import { Errors } from "../../../../wire/errors.ts";
import { isError } from "../../../../wire/status.ts";
import { mapConcurrently } from "./cluster.ts";
import { type AccessFile, type AccessState, type Password, RESERVED_PREFIX } from "./model.ts";
import type { PasswordFact, Step } from "./plan.ts";

const RECEIPT_PREFIX = `${RESERVED_PREFIX}passwords/`;
/** Other clients' logins wait behind these. Two keep a member's bcrypt thread busy. */
const CONCURRENT_LOGINS = 2;

type Declared = readonly (readonly [user: string, password: Password])[];

function declaredPasswords({ users }: AccessFile): Declared {
  return [...users]
    .filter(([, { password }]) => password.kind !== "unmanaged")
    .map(([name, { password }]) => [name, password] as const)
    .sort(([a], [b]) => (a < b ? -1 : 1));
}

/** With its default parameters, scrypt takes 16 MiB and about as long as etcd's bcrypt. */
function receiptName(declared: Declared, authRevision: number | undefined, salt: string): string {
  const digest = scryptSync(JSON.stringify(declared), salt, 16).toString("base64url");
  return `${RECEIPT_PREFIX}${authRevision ?? 0}/${salt}/${digest}`;
}

function receiptsOf(state: AccessState): string[] {
  return [...state.roles.keys()].filter((role) => role.startsWith(RECEIPT_PREFIX));
}

export interface PasswordCheck {
  readonly facts: ReadonlyMap<string, PasswordFact>;
  readonly hasReceipt: boolean;
}

export interface Logins {
  logIn(user: string, password: string): Promise<unknown>;
  onProgress(done: number, total: number): void;
}

/** Checks the users who exist and whose password the file declares. @throws RpcError */
export async function checkPasswords(
  file: AccessFile,
  state: AccessState,
  logins: Logins,
): Promise<PasswordCheck> {
  const { authentication, authRevision } = state;
  const declared = declaredPasswords(file).filter(([user]) => state.users.has(user));
  const receipt = receiptsOf(state).find((role) =>
    role.startsWith(`${RECEIPT_PREFIX}${authRevision ?? 0}/`),
  );
  const hasReceipt =
    declared.length === 0 ||
    (receipt !== undefined &&
      receipt === receiptName(declared, authRevision, receipt.split("/").at(-2)!));
  let done = 0;
  const facts = await mapConcurrently(declared, CONCURRENT_LOGINS, async ([user, password]) => {
    let fact: PasswordFact;
    if (hasReceipt && authRevision !== undefined) fact = "matches";
    // To prove that a user has no password takes a failed login, which is too noisy for every run.
    else if (hasReceipt && (!authentication || password.kind === "none")) fact = "presumed";
    else if (!authentication) fact = "unknown";
    else {
      fact = await tryLogin(logins, user, password);
      logins.onProgress(++done, declared.length);
    }
    return [user, fact] as const;
  });
  return { facts: new Map(facts), hasReceipt };
}

async function tryLogin(logins: Logins, user: string, password: Password): Promise<PasswordFact> {
  try {
    await logins.logIn(user, password.kind === "text" ? password.text : randomPassword());
    return "matches";
  } catch (error) {
    if (isError(error, Errors.AuthFailed)) return "differs";
    if (!isError(error, NO_PASSWORD_USER_ERROR)) throw error;
    return password.kind === "none" ? "matches" : "unsettable";
  }
}

/** A password that nobody knows. */
export function randomPassword(): string {
  return randomBytes(32).toString("base64url");
}

/** Adds the steps that replace the receipt, unless the present one stays valid. */
export function withReceipt(
  steps: readonly Step[],
  { file, state, hasReceipt }: { file: AccessFile; state: AccessState; hasReceipt: boolean },
): readonly Step[] {
  const raisesRevision = ({ action }: Step): boolean =>
    action !== "enable-auth" && action !== "set-quota" && action !== "delete-quota";
  if (hasReceipt && !steps.some(raisesRevision)) return steps;
  // The old one goes first, because with etcd 3.4 it would stay valid in an interrupted run.
  const before = [
    ...receiptsOf(state).map((role): Step => ({ action: "delete-role", role })),
    ...steps.filter(({ action }) => action !== "enable-auth"),
  ];
  const after = steps.filter(({ action }) => action === "enable-auth");
  const declared = declaredPasswords(file);
  if (declared.length === 0) return [...before, ...after];
  const revision =
    state.authRevision && state.authRevision + before.filter(raisesRevision).length + 1;
  const role = receiptName(declared, revision, randomBytes(12).toString("base64url"));
  return [...before, { action: "add-role", role }, ...after];
}
