// Plans `etcdctl apply`. The plan is a pure function of the file and the cluster's state: the
// changes are the difference between them, and the steps are the requests that make the changes.
//
// etcd has no transactions for users and roles, so a run can end after any step. At every step,
// each user has all the access that both states grant, and none that neither grants:
//
//   1. disable authentication   5. add the rest to the bridged roles
//   2. set passwords            6. delete the bridges
//   3. add access               7. set quotas and the caller's password
//   4. remove access            8. enable authentication
//
// For some roles, no order of grants and revocations achieves that. If a role gains a permission
// and loses a user, granting first leaks the permission to that user. If it gains a user and loses
// a permission, the same applies. And etcd can reliably change a range's access only by revoking it
// first. The users of such a role get a *bridge* in step 3: a temporary role with the new
// permissions. A bridge that an interrupted run has left is deleted in step 6 of the next one.

import { parseQuota } from "../../../../server/admission/quota-keys.ts";
import { ROOT } from "../../../../state/auth/auth-store.ts";
import {
  type AccessFile,
  type AccessState,
  type Permission,
  type Permissions,
  RESERVED_PREFIX,
} from "./model.ts";

const BRIDGE_PREFIX = `${RESERVED_PREFIX}bridge/`;

/** One request. It holds no password, which is looked up in the file when the step runs. */
export type Step =
  | { readonly action: "enable-auth" | "disable-auth" }
  | {
      readonly action: "add-user" | "delete-user" | "set-password" | "remove-password";
      readonly user: string;
    }
  | { readonly action: "grant-role" | "revoke-role"; readonly user: string; readonly role: string }
  | { readonly action: "add-role" | "delete-role"; readonly role: string }
  | {
      readonly action: "grant-permission" | "revoke-permission";
      readonly role: string;
      readonly permission: Permission;
    }
  | { readonly action: "set-quota"; readonly prefix: string; readonly limits: string }
  | { readonly action: "delete-quota"; readonly prefix: string };

/** How a user's stored password compares with the file's. passwords.ts finds that out. */
export type PasswordFact =
  | "matches"
  /** It matched when it was last applied, but a later change would have left no trace. */
  | "presumed"
  | "differs"
  /** The file has a password, but the user was created without one, which is permanent. */
  | "unsettable"
  | "unknown";

export interface PlanInput {
  readonly file: AccessFile;
  readonly state: AccessState;
  /** For each user who exists and whose password the file declares. */
  readonly passwords: ReadonlyMap<string, PasswordFact>;
  readonly prune: boolean;
  /** The user who runs the command. */
  readonly caller: string | undefined;
}

export interface Plan {
  /** In the order in which people read them. */
  readonly changes: readonly Step[];
  /** In the order in which they must run. */
  readonly steps: readonly Step[];
  /** The deletions that --prune would add. */
  readonly unpruned: readonly Step[];
}

export function makePlan(input: PlanInput): Plan {
  const deletions = deletionsOf(input);
  const changes = [...differencesOf(input), ...(input.prune ? deletions : [])];
  const { authentication: wanted } = input.file;
  if (wanted !== undefined && wanted !== input.state.authentication)
    changes.push({ action: wanted ? "enable-auth" : "disable-auth" });
  return { changes, steps: stepsOf(changes, input), unpruned: input.prune ? [] : deletions };
}

/** Reports whether permissions are checked while the steps run. */
export function isEnforced({ file, state }: Pick<PlanInput, "file" | "state">): boolean {
  return state.authentication && file.authentication !== false;
}

function* differencesOf({ file, state, passwords }: PlanInput): Generator<Step> {
  for (const [role, wanted] of file.roles) {
    const current = state.roles.get(role);
    if (current === undefined) yield { action: "add-role", role };
    for (const permission of missingFrom(wanted, current))
      yield { action: "revoke-permission", role, permission };
    for (const permission of missingFrom(current, wanted))
      yield { action: "grant-permission", role, permission };
  }
  const isEnabling = file.authentication === true && !state.authentication;
  for (const [user, { roles, password }] of file.users) {
    const current = state.users.get(user);
    const fact = passwords.get(user) ?? "matches";
    if (current === undefined) yield { action: "add-user", user };
    else if (fact !== "matches" && (fact !== "presumed" || isEnabling))
      yield { action: password.kind === "text" ? "set-password" : "remove-password", user };
    for (const role of current ?? [])
      if (!roles.has(role) && !role.startsWith(RESERVED_PREFIX))
        yield { action: "revoke-role", user, role };
    for (const role of roles) if (!current?.has(role)) yield { action: "grant-role", user, role };
  }
  for (const [prefix, limits] of file.quotas) {
    const [current, wanted] = [state.quotas.get(prefix) ?? "", limits].map((text) =>
      JSON.stringify(parseQuota(prefix, text)),
    );
    if (current !== wanted) yield { action: "set-quota", prefix, limits };
  }
  for (const role of state.roles.keys())
    if (role.startsWith(BRIDGE_PREFIX)) yield { action: "delete-role", role };
}

/** Returns the permissions of `all` that `some` lacks, or has with another access. */
function missingFrom(some: Permissions | undefined, all: Permissions | undefined): Permission[] {
  const missing = [...(all ?? [])].filter(([id, { access }]) => some?.get(id)?.access !== access);
  return missing.map(([, permission]) => permission);
}

function deletionsOf({ file, state }: PlanInput): Step[] {
  const absent = (section: "users" | "roles" | "quotas"): string[] =>
    [...state[section].keys()].filter((name) => !file[section].has(name));
  return [
    ...absent("users").map((user): Step => ({ action: "delete-user", user })),
    ...absent("roles")
      .filter((role) => role !== ROOT && !role.startsWith(RESERVED_PREFIX))
      .map((role): Step => ({ action: "delete-role", role })),
    ...absent("quotas").map((prefix): Step => ({ action: "delete-quota", prefix })),
  ];
}

/** Returns each user's roles after the changes. */
export function finalUsers(input: PlanInput): Map<string, ReadonlySet<string>> {
  const users = new Map(input.prune ? [] : input.state.users);
  for (const [name, { roles }] of input.file.users) users.set(name, roles);
  return users;
}

function stepsOf(changes: readonly Step[], input: PlanInput): Step[] {
  const { state, caller } = input;
  const only = (...actions: Step["action"][]): Step[] =>
    actions.flatMap((action) => changes.filter((change) => change.action === action));
  const bridged = isEnforced(input) ? rolesToBridge(changes, input) : new Set<string>();
  const bridges = bridgeSteps(bridged, input);
  // Without authentication, there is no access to keep, so all grants can follow the revocations.
  const isLate = (step: Step): boolean =>
    !isEnforced(input) || ("role" in step && bridged.has(step.role));
  const grants = only("grant-permission", "grant-role");
  const isOldBridge = (step: Step): boolean =>
    "role" in step && step.role.startsWith(BRIDGE_PREFIX);
  // The caller's password changes last, so that the same command can finish an interrupted run.
  const isCallers = (step: Step): boolean =>
    isEnforced(input) && "user" in step && step.user === caller;
  const passwords = only("set-password", "remove-password");
  // The role root works without being added, but "role get" and "user get --detail" need it.
  const addsRoot =
    !state.roles.has(ROOT) && grants.some((step) => "role" in step && step.role === ROOT);
  return [
    ...only("disable-auth"),
    ...passwords.filter((step) => !isCallers(step)).flatMap((step) => passwordSteps(step, input)),
    ...(addsRoot ? [{ action: "add-role", role: ROOT } as const] : []),
    ...only("add-role", "add-user"),
    ...bridges.create,
    ...grants.filter((step) => !isLate(step)),
    ...only("delete-user", "revoke-role", "revoke-permission"),
    ...only("delete-role").filter((step) => !isOldBridge(step)),
    ...grants.filter(isLate),
    ...bridges.remove,
    ...only("delete-role").filter(isOldBridge),
    ...only("delete-quota", "set-quota"),
    ...passwords.filter(isCallers),
    ...only("enable-auth"),
  ];
}

/**
 * etcd ignores a new password for a user who was created without one, and without authentication
 * nothing reveals such a user. Then there are no sessions to end either, so the user is recreated.
 */
function passwordSteps(change: Step, input: PlanInput): Step[] {
  if (isEnforced(input) || !("user" in change)) return [change];
  const { user } = change;
  const roles = [...input.state.users.get(user)!];
  return [
    { action: "delete-user", user },
    { action: "add-user", user },
    ...roles.map((role): Step => ({ action: "grant-role", user, role })),
  ];
}

function rolesToBridge(changes: readonly Step[], { file, state }: PlanInput): Set<string> {
  const rolesWith = (action: Step["action"]): Set<string> =>
    new Set(changes.flatMap((step) => (step.action === action && "role" in step ? step.role : [])));
  const [gains, losses] = [rolesWith("grant-permission"), rolesWith("revoke-permission")];
  const [joined, left] = [rolesWith("grant-role"), rolesWith("revoke-role")];
  for (const change of changes)
    if (change.action === "delete-user")
      for (const role of state.users.get(change.user)!) left.add(role);
  const bridged = new Set<string>();
  for (const [role, wanted] of file.roles) {
    const current = state.roles.get(role);
    const changesAccess = [...wanted].some(
      ([id, { access }]) => (current?.get(id)?.access ?? access) !== access,
    );
    const wouldLeak = (gains.has(role) && left.has(role)) || (losses.has(role) && joined.has(role));
    if (changesAccess || wouldLeak) bridged.add(role);
  }
  return bridged;
}

function bridgeSteps(
  roles: ReadonlySet<string>,
  input: PlanInput,
): { create: Step[]; remove: Step[] } {
  const [create, remove]: [Step[], Step[]] = [[], []];
  const bridgeOf = new Map<string, string>();
  let number = 0;
  for (const original of roles) {
    while (input.state.roles.has(BRIDGE_PREFIX + ++number));
    const role = BRIDGE_PREFIX + number;
    bridgeOf.set(original, role);
    create.push({ action: "add-role", role });
    for (const permission of input.file.roles.get(original)!.values())
      create.push({ action: "grant-permission", role, permission });
    remove.push({ action: "delete-role", role });
  }
  for (const [user, held] of finalUsers(input)) {
    for (const original of held) {
      const role = bridgeOf.get(original);
      if (role !== undefined) create.push({ action: "grant-role", user, role });
    }
  }
  return { create, remove };
}
