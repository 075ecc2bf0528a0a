// `etcdctl apply`: flags, input, output and confirmation. plan.ts has the algorithm.

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { dirname } from "node:path";
import { countOf, listOf, numberText } from "../../../../base/english.ts";
import { fileErrorText } from "../../../../base/file-error.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import type { ClientOptions } from "../../../../client/rpc/dial.ts";
import { usesTls } from "../../../../client/rpc/endpoint.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { Auth } from "../../../../client/rpc/generated/auth.ts";
import { confirm } from "../../../common/confirm.ts";
import { badArguments, Exit, ExitCode } from "../../../common/exit.ts";
import { render } from "../../../common/printers.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { printText } from "../admin/bulk-keys.ts";
import { checkUnchanged, readState, withClient } from "./cluster.ts";
import { jsonText } from "./format-file.ts";
import { readMembers } from "./members.ts";
import type { AccessFile } from "./model.ts";
import { parseAccessFile } from "./parse-file.ts";
import { checkPasswords, withReceipt } from "./passwords.ts";
import { makePlan, type PasswordFact, type Plan, type Step } from "./plan.ts";
import { type Credentials, dependsOnMembers, refusalsOf } from "./refusals.ts";
import { runStep, stepJson, stepText } from "./steps.ts";

const STDIN = "-";
/** More errors than this would scroll the first ones off the screen. */
const MAX_LISTED_ERRORS = 20;

/** These changes cannot interrupt a client, so they need no confirmation. */
const ADDITIONS: readonly Step["action"][] = [
  "add-user",
  "add-role",
  "grant-role",
  "grant-permission",
];

interface ApplyRequest {
  readonly path: string;
  readonly prune: boolean;
  readonly skipQuotas: boolean;
  readonly dryRun: boolean;
  readonly yes: boolean;
}

function rejection(code: ExitCode, path: string, reasons: readonly string[]): Exit {
  const lines = reasons.slice(0, MAX_LISTED_ERRORS);
  if (reasons.length > lines.length) lines.push(`and ${reasons.length - lines.length} more`);
  const source = path === STDIN ? "standard input" : path;
  const list = lines.map((line) => `\n  ${line}`).join("");
  return new Exit(code, `cannot apply ${source}, so nothing was changed:${list}`);
}

/** @throws Exit */
async function readFile({ console, deps }: CtlSession, path: string): Promise<AccessFile> {
  let bytes: Uint8Array;
  try {
    bytes = path === STDIN ? await console.readAll() : readFileSync(path);
  } catch (error) {
    throw new Exit(ExitCode.Error, fileErrorText("read", path, error));
  }
  const file = parseAccessFile(bytes, { directory: dirname(path), environment: deps.environment });
  if (!Array.isArray(file)) return file;
  const reasons = file.map(({ line, text }) => `line ${line}: ${text}`);
  throw rejection(ExitCode.InvalidInput, path, reasons);
}

/** In the order of precedence that a member applies. */
async function credentialsOf(config: ClientOptions): Promise<Credentials> {
  const { token, username, password, tls, endpoints } = config;
  if (token !== undefined) return { kind: "token" };
  if (username && password && typeof password === "string")
    return { kind: "password", user: username, password };
  const cert = endpoints.every((url) => usesTls(url, tls)) ? tls?.cert : undefined;
  const pem = typeof cert === "function" ? cert() : cert;
  if (pem === undefined) return { kind: "none" };
  const { commonNameOf } = await import("../../../../net/tls/certificate-checks.ts");
  const user = commonNameOf(new X509Certificate(pem));
  return user === "" ? { kind: "none" } : { kind: "certificate", user };
}

function planText({ changes, unpruned }: Plan, facts: readonly PasswordFact[]): string[] {
  const lines = changes.map((step) => `  ${stepText(step)}`);
  if (lines.length > 0) lines.unshift(`Plan: ${countOf(changes.length, "change")}`);
  const kept = ["user", "role", "quota"].flatMap((noun) => {
    const count = unpruned.filter(({ action }) => action === `delete-${noun}`).length;
    return count === 0 ? [] : countOf(count, noun);
  });
  if (kept.length > 0) lines.push(`Not in the file, and kept without --prune: ${listOf(kept)}.`);
  if (facts.includes("unknown")) {
    lines.push(
      "The passwords may be right already. They cannot be compared while authentication is off.",
    );
  }
  if (facts.includes("presumed") && !changes.some(({ action }) => action === "enable-auth")) {
    lines.push(
      "Some passwords were compared only with the last apply, because a cluster that may have " +
        "etcd 3.4 members cannot be asked whether they have changed since.",
    );
  }
  return lines;
}

interface Run {
  readonly request: ApplyRequest;
  readonly declared: AccessFile;
  readonly credentials: Credentials;
  readonly client: CallEngine;
  /** The password with which the client logs in again when a change invalidates its token. */
  readonly login: { password: string };
}

/** @throws Exit, or an RpcError before the first change */
async function apply(session: CtlSession, run: Run): Promise<void> {
  const { request, declared, credentials, client, login } = run;
  const options = session.callOptions;
  const state = await readState(session, client);
  const file = request.skipQuotas ? { ...declared, quotas: state.quotas } : declared;

  const progress = new ProgressLine(session.console, session.deps.nowMs);
  const { facts, hasReceipt } = await checkPasswords(file, state, {
    logIn: (name, text) =>
      new Auth(client).authenticate({ name, password: text }, { ...options, token: "" }),
    onProgress: (done, total) => progress.update(done, total, "checking passwords"),
  }).finally(() => progress.end());
  const input = { file, state, passwords: facts, prune: request.prune, caller: credentials.user };
  const plan = makePlan(input);
  for (const line of planText(plan, [...facts.values()])) printText(session, line);
  const members = dependsOnMembers(plan) ? await readMembers(session, client) : [];
  const refusals = refusalsOf({ ...input, plan, credentials, members });
  if (refusals.length > 0) throw rejection(ExitCode.Error, request.path, refusals);

  const finish = (result: string, changed: boolean, text?: string): void => {
    if (text !== undefined) printText(session, text);
    if (session.style().format !== "json") return;
    const lists = { changes: plan.changes.map(stepJson), unpruned: plan.unpruned.map(stepJson) };
    session.print(`${jsonText({ result, changed, ...lists })}\n`);
  };
  const isEmpty = plan.changes.length === 0;
  // A fixed token could not be replaced after the first step of a new receipt.
  if (isEmpty && (hasReceipt || request.dryRun || credentials.kind === "token"))
    return finish("no-changes", false, "No changes.");
  if (request.dryRun) return finish("dry-run", false, "Dry run: nothing was changed.");
  if (!request.yes && plan.changes.some(({ action }) => !ADDITIONS.includes(action)))
    await confirm(session.console);
  await checkUnchanged(session, client, state);

  const steps = withReceipt(plan.steps, { file, state, hasReceipt });
  const applying = new ProgressLine(session.console, session.deps.nowMs);
  for (const [done, step] of steps.entries()) {
    applying.update(done, steps.length, "applying");
    try {
      await runStep(step, { client, file, options });
    } catch (error) {
      applying.end();
      // A request that has failed may still have taken effect.
      finish("incomplete", true);
      throw new Exit(
        ExitCode.Error,
        `failed to ${stepText(step)}: ${errorText(error)}. ${numberText(done)} of ` +
          `${countOf(steps.length, "step")} succeeded. It is safe to run the command again.`,
      );
    }
    const isOwn = step.action === "set-password" && step.user === credentials.user;
    const own = isOwn ? file.users.get(step.user)!.password : undefined;
    if (own?.kind === "text" && credentials.kind === "password") {
      login.password = own.text;
      printText(session, "Your own password has changed. Use the new one from now on.");
    }
  }
  applying.end();
  if (isEmpty) finish("no-changes", false, "No changes. Saved a receipt for the passwords.");
  else finish("applied", true, `Applied ${countOf(plan.changes.length, "change")}.`);
}

export const applyCommand: CommandBody<CtlSession> = {
  long: `Makes the users, roles, permissions and prefix quotas match a YAML file, and enables or disables
authentication. "etcdctl auth export" prints the current state in the same format:

  authentication: true
  users:
    root: { password-env: ROOT_PASSWORD, roles: [root] }
    shop: { password-file: shop.password, roles: [shop] }
  roles:
    shop:
      - { access: readwrite, prefix: /shop/ }
  quotas:
    - { prefix: /shop/, bytes: 200M, keys: 50000 }

The command checks the whole file and shows its plan. It asks for confirmation unless the plan only
adds users, roles and permissions. A user or role in the file gets exactly the listed roles or
permissions. Users, roles and quotas that are not in the file are deleted only with --prune.

It rejects a plan that would lock out root or you, so enabling authentication needs the credentials
that will work afterward. It is safe to repeat after an interruption, and no user loses a permission
meanwhile that both the old and the new state grant.`,
  example: `  etcdctl apply -f access.yaml --dry-run
  etcdctl apply -f access.yaml --prune --yes -w json`,
  prepare(flags) {
    const usage = 'the file to apply, or "-" for standard input';
    const path = flags.string("file", "", usage, { short: "f" });
    const prune = flags.boolean(
      "prune",
      false,
      "delete the users, roles and quotas that are not in the file",
    );
    const skipQuotas = flags.boolean(
      "skip-quotas",
      false,
      "leave all quotas as they are, for a cluster with etcd members",
    );
    const dryRun = flags.boolean("dry-run", false, "show the plan and exit");
    const yes = flags.boolean("yes", false, "do not ask for confirmation");
    return async (session, args) => {
      if (path.value === "" || args.length > 0)
        throw badArguments("apply command needs -f FILE, and accepts no arguments");
      const silent = (): string[] => [];
      // Reject an unsupported --write-out before anything is changed.
      render({ simple: silent, json: silent }, session.style());
      const request = {
        path: path.value,
        prune: prune.value,
        skipQuotas: skipQuotas.value,
        dryRun: dryRun.value,
        yes: yes.value,
      };
      const declared = await readFile(session, request.path);
      const credentials = await credentialsOf(await session.config());
      const login = { password: credentials.kind === "password" ? credentials.password : "" };
      const password = login.password && (() => login.password);
      await withClient(session, { command: "apply", password }, (client) =>
        apply(session, { request, declared, credentials, client, login }),
      );
    };
  },
};
