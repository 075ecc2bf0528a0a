import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import {
  type Access,
  anyFile,
  assertBetween,
  assertSameAccess,
  ENVIRONMENT,
  expectedAccess,
  type Grant,
} from "../../../../../test/support/access-files.ts";
import { SEED } from "../../../../../test/support/seed.ts";
import { bytesOf } from "../../../../base/byte-text.ts";
import { ACCESS_KINDS, type AccessFile, type AccessState, permissionsOf } from "./model.ts";
import { parseAccessFile } from "./parse-file.ts";
import { makePlan, type Plan, type Step } from "./plan.ts";
import { type MemberFacts, refusalsOf } from "./refusals.ts";

const EMPTY: Access = { isEnabled: false, users: {}, roles: {}, quotas: {} };

function parsed(text: string): AccessFile {
  const file = parseAccessFile(bytesOf(text), { directory: ".", environment: ENVIRONMENT });
  assert.ok(!Array.isArray(file), JSON.stringify(file));
  return file;
}

function stateOf({ isEnabled, users, roles, quotas }: Access): AccessState {
  const permissions = (grants: readonly Grant[]) =>
    permissionsOf(grants.map(({ type, ...range }) => ({ access: ACCESS_KINDS[type]!, ...range })));
  return {
    authentication: isEnabled,
    authRevision: 1,
    users: new Map(Object.entries(users).map(([name, held]) => [name, new Set(held)])),
    roles: new Map(Object.entries(roles).map(([name, grants]) => [name, permissions(grants)])),
    quotas: new Map(Object.entries(quotas)),
  };
}

/** A strict cluster: every step must change something, and a grant never replaces another. */
function afterStep(access: Access, step: Step): Access {
  const [users, roles, quotas] = [{ ...access.users }, { ...access.roles }, { ...access.quotas }];
  let { isEnabled } = access;
  switch (step.action) {
    case "enable-auth":
    case "disable-auth":
      isEnabled = step.action === "enable-auth";
      break;
    case "set-password":
    case "remove-password":
      assert.ok(step.user in users);
      return access;
    case "add-user":
      users[step.user] ??= [];
      break;
    case "delete-user":
      delete users[step.user];
      break;
    case "grant-role":
      assert.ok(step.role in roles);
      users[step.user] = [...new Set([...users[step.user]!, step.role])];
      break;
    case "revoke-role":
      users[step.user] = users[step.user]!.filter((role) => role !== step.role);
      break;
    case "add-role":
      roles[step.role] ??= [];
      break;
    case "delete-role":
      delete roles[step.role];
      for (const [name, held] of Object.entries(users))
        users[name] = held.filter((role) => role !== step.role);
      break;
    case "grant-permission": {
      const { access: kind, key, rangeEnd } = step.permission;
      roles[step.role] = [
        ...roles[step.role]!,
        { type: ACCESS_KINDS.indexOf(kind), key, rangeEnd },
      ];
      break;
    }
    case "revoke-permission": {
      const { key, rangeEnd } = step.permission;
      roles[step.role] = roles[step.role]!.filter(
        (one) => one.key !== key || one.rangeEnd !== rangeEnd,
      );
      break;
    }
    case "set-quota":
      quotas[step.prefix] = step.limits;
      break;
    case "delete-quota":
      delete quotas[step.prefix];
  }
  assert.notDeepEqual({ isEnabled, users, roles, quotas }, access, step.action);
  return { isEnabled, users, roles, quotas };
}

test("no step takes access that both states grant, or gives access that neither grants", () => {
  const anyRun = fc.record({
    file: anyFile({ hasQuotas: true }),
    prune: fc.boolean(),
    interruptions: fc.array(fc.nat(15), { maxLength: 2 }),
    isFinished: fc.boolean(),
    newPasswords: fc.subarray(["root", "alice"]),
  });
  const property = fc.property(fc.array(anyRun, { minLength: 4, maxLength: 4 }), (runs) => {
    let now = EMPTY;
    for (const { file, prune, interruptions, isFinished, newPasswords } of runs) {
      const input = { file: parsed(file.text), prune, caller: "root" };
      const plan = (differing: readonly string[]): Plan => {
        const passwords = new Map(differing.map((user) => [user, "differs"] as const));
        return makePlan({ ...input, state: stateOf(now), passwords });
      };
      const [before, after] = [now, expectedAccess(now, file.access, prune)];
      for (const count of [...interruptions, ...(isFinished ? [undefined] : [])]) {
        for (const step of plan(newPasswords).steps.slice(0, count)) {
          now = afterStep(now, step);
          assertBetween(now, before, after);
        }
      }
      if (!isFinished) continue;
      assertSameAccess(now, after);
      assert.deepEqual([plan([]).changes, plan([]).steps], [[], []]);
    }
  });
  fc.assert(property, { seed: SEED, numRuns: 150 });
});

test("the caller's password changes after everything else", () => {
  const file = parsed("users: { root: { password-env: secret-1, roles: [root] } }\nroles: { r: }");
  const state = stateOf({ ...EMPTY, isEnabled: true, users: { root: ["root"] } });
  const passwords = new Map([["root", "differs"] as const]);
  const { steps } = makePlan({ file, state, passwords, prune: false, caller: "root" });
  assert.deepEqual(
    steps.map(({ action }) => action),
    ["add-role", "set-password"],
  );
});

test("authentication is enabled only if the members are known to check permissions alike", () => {
  const quorate: MemberFacts = { name: "q", runs: "quorate", ignoresCertificates: true };
  const etcd = (version: string): MemberFacts => ({ name: "e", runs: "etcd", version });
  const unknown: MemberFacts = { name: "u", runs: "unknown", reason: "connection refused" };
  const file = parsed(
    "authentication: true\nusers: { root: { password-env: secret-1, roles: [root] } }",
  );
  const input = { file, state: stateOf(EMPTY), passwords: new Map(), prune: false, caller: "root" };
  const credentials = { kind: "password", user: "root", password: "secret-1" } as const;
  for (const [members, expected] of [
    [[quorate, quorate], /^$/],
    [[quorate, etcd("3.7.1")], /^$/],
    [[etcd("3.5.1"), etcd("3.6.0")], /^$/],
    [[etcd("3.7.1"), unknown], /^$/],
    [[quorate, etcd("3.6.0")], /diverge/],
    [[quorate, unknown], /unknown what member "u" runs \(connection refused\)/],
    [[etcd("3.5.1"), unknown], /unknown what member "u" runs/],
  ] as const) {
    assert.match(
      refusalsOf({ ...input, plan: makePlan(input), credentials, members }).join(),
      expected,
    );
  }
});
