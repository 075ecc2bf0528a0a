// The plans that `etcdctl apply` rejects before it changes anything: those that would lock out root
// or the caller, and those that this cluster's members cannot carry out safely.

import { listOf } from "../../../../base/english.ts";
import { quote } from "../../../../cli/go-text.ts";
import { MAX_QUOTAS } from "../../../../server/admission/quota-keys.ts";
import { ROOT } from "../../../../state/auth/auth-store.ts";
import { finalUsers, isEnforced, type Plan, type PlanInput, type Step } from "./plan.ts";

/** How the command identifies itself. */
export type Credentials =
  | { readonly kind: "password"; readonly user: string; readonly password: string }
  | { readonly kind: "certificate"; readonly user: string }
  | { readonly kind: "token" | "none"; readonly user?: undefined };

export type MemberFacts = { readonly name: string } & (
  | { readonly runs: "quorate"; readonly ignoresCertificates: boolean }
  | { readonly runs: "etcd"; readonly version: string }
  | { readonly runs: "unknown"; readonly reason: string }
);

export interface RefusalInput extends PlanInput {
  readonly plan: Plan;
  readonly credentials: Credentials;
  /** May be empty unless `dependsOnMembers`. */
  readonly members: readonly MemberFacts[];
}

function has({ changes }: Plan, ...actions: Step["action"][]): boolean {
  return changes.some(({ action }) => actions.includes(action));
}

const PASSWORD_ACTIONS = ["add-user", "set-password", "remove-password"] as const;

export function dependsOnMembers(plan: Plan): boolean {
  return has(plan, "enable-auth", "set-quota", ...PASSWORD_ACTIONS);
}

/** Returns the reasons not to run the plan. Each says what to do instead. */
export function refusalsOf(input: RefusalInput): string[] {
  return [...userRefusals(input), ...lockouts(input), ...memberRefusals(input)];
}

function* userRefusals(input: RefusalInput): Generator<string> {
  const { file, state, passwords, plan, prune } = input;
  for (const [name, { password, line }] of file.users) {
    const user = `line ${line}: user ${quote(name)}`;
    if (password.kind === "unmanaged" && !state.users.has(name))
      yield `${user} does not exist, so it needs password-file, password-env or no-password: true`;
    if (passwords.get(name) === "unsettable" && isEnforced(input)) {
      yield `${user} was created without a password, and can get one only by being recreated, ` +
        "which would interrupt its clients. Declare a second user, or delete this one first";
    }
  }
  const quotaCount = new Set([...file.quotas.keys(), ...(prune ? [] : state.quotas.keys())]).size;
  if (quotaCount > MAX_QUOTAS && has(plan, "set-quota"))
    yield `the cluster would have ${quotaCount} quotas, but enforces only ${MAX_QUOTAS}. Remove some`;
}

function* lockouts(input: RefusalInput): Generator<string> {
  const { file, state, plan, credentials, members } = input;
  if (!(file.authentication ?? state.authentication) || plan.changes.length === 0) return;
  const users = finalUsers(input);
  const locksOut = (user: string, reason: string): string =>
    `the plan would lock out ${user === ROOT ? ROOT : `you (${quote(user)})`}, because ${reason}`;
  const { kind, user: caller } = credentials;
  for (const user of new Set([ROOT, caller ?? ROOT])) {
    if (!users.get(user)?.has(ROOT)) {
      const advice = `Declare it with roles: [root]${user === ROOT ? "" : ", or log in as root"}`;
      yield locksOut(user, `that user would not have the role root. ${advice}`);
    }
    const losesPassword =
      file.users.get(user)?.password.kind === "none" &&
      (!state.authentication ||
        plan.changes.some((step) => step.action === "remove-password" && step.user === user));
    if (losesPassword && kind !== "certificate")
      yield locksOut(user, "it would have no password. Log in with --cert and --key, not --user");
  }
  if (kind === "token") {
    yield "the plan could lock you out, because a token does not name its user, and the first " +
      "change invalidates a JWT. Log in with --user or a client certificate";
  }
  if (state.authentication) return;
  // Nothing has checked the caller's credentials yet.
  if (kind === "none") {
    yield "the plan would lock you out, because it enables authentication and you gave no " +
      "credentials. Add --user root, or set ETCDCTL_USER=root:PASSWORD, with the file's password";
  }
  if (credentials.kind === "password") {
    const password = file.users.get(credentials.user)?.password;
    if (password?.kind === "text" && password.text !== credentials.password)
      yield locksOut(credentials.user, "the password that you gave is not the file's");
    if ((password?.kind ?? "unmanaged") === "unmanaged" && users.has(credentials.user)) {
      yield `the plan could lock you out, because the password of ${quote(credentials.user)} ` +
        "cannot be checked while authentication is off. Declare it with password-file or password-env";
    }
  }
  const ignoring = members.filter((one) => one.runs === "quorate" && one.ignoresCertificates);
  if (credentials.kind === "certificate" && ignoring.length > 0) {
    const reason = `--client-cert-auth is off on ${namesOf(ignoring)}. Set it, or use --user`;
    yield locksOut(credentials.user, reason);
  }
}

function namesOf(members: readonly MemberFacts[]): string {
  return listOf(members.map(({ name }) => quote(name)));
}

function* memberRefusals({ plan, members }: RefusalInput): Generator<string> {
  const etcd = (version: RegExp): MemberFacts[] =>
    members.filter((member) => member.runs === "etcd" && version.test(member.version));
  const [anyEtcd, etcd34, beforeEtcd37] = [etcd(/^/), etcd(/^3\.4\./), etcd(/^3\.[0-6]\./)];
  const quorate = members.filter(({ runs }) => runs === "quorate");
  const unknown = members.filter((member) => member.runs === "unknown");
  if (has(plan, "set-quota") && anyEtcd.length > 0) {
    yield `the file sets quotas, but etcd, which runs on ${namesOf(anyEtcd)}, does not enforce ` +
      "them. Pass --skip-quotas to apply the rest";
  }
  // Later releases replicate only the hash, so etcd 3.4 would store the hash of an empty password.
  const newerCount = members.length - unknown.length - etcd34.length;
  if (has(plan, ...PASSWORD_ACTIONS) && etcd34.length > 0 && newerCount > 0) {
    yield `etcd 3.4, which runs on ${namesOf(etcd34)}, cannot store the passwords that the ` +
      "newer members replicate. Finish the upgrade first";
  }
  if (!has(plan, "enable-auth")) return;
  if (quorate.length > 0 && beforeEtcd37.length > 0) {
    yield `enabling authentication could make the members diverge, because ${namesOf(beforeEtcd37)} ` +
      "would check permissions as etcd did before 3.7, unlike Quorate. Switch all members first, " +
      'or remove "authentication" from the file';
  } else if (quorate.length + beforeEtcd37.length > 0) {
    for (const { name, reason } of unknown) {
      yield "enabling authentication is unsafe if Quorate is mixed with etcd 3.5 or 3.6, and it is " +
        `unknown what member ${quote(name)} runs (${reason}). Start it, or add it to --endpoints`;
    }
  }
}
