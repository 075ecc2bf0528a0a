// Random files for `etcdctl apply`, and an oracle for what they mean that shares no code with it.

import assert from "node:assert/strict";
import fc from "fast-check";

/** Keys are Latin-1 strings. `type` is a `PermissionType`. */
export interface Grant {
  readonly type: number;
  readonly key: string;
  readonly rangeEnd: string;
}

/** What a cluster has, or should have. */
export interface Access {
  readonly isEnabled: boolean;
  readonly users: Readonly<Record<string, readonly string[]>>;
  readonly roles: Readonly<Record<string, readonly Grant[]>>;
  readonly quotas: Readonly<Record<string, string>>;
}

export interface RandomFile {
  readonly access: Access;
  readonly passwords: Readonly<Record<string, string>>;
  /** Refers to each password in `passwords` by a variable of that name. */
  readonly text: string;
}

export const ROOT_PASSWORD = "secret-root";
export const ENVIRONMENT: Readonly<Record<string, string>> = Object.fromEntries(
  [ROOT_PASSWORD, "secret-1", "secret-2"].map((password) => [password, password]),
);
/** Always has `no-password`. */
const CERTIFICATE_USER = "007";

/** Several begin at the same key, for which etcd adds a permission instead of replacing it. */
const RANGES: readonly (readonly [fields: string, key: string, rangeEnd: string])[] = [
  ["key: /a", "/a", ""],
  ["prefix: /a", "/a", "/b"],
  ["key: /a, range-end: /c", "/a", "/c"],
  ["from-key: /c", "/c", "\0"],
  ['prefix: ""', "\0", "\0"],
  ["prefix: { base64: AP8= }", "\0\xff", "\x01"],
  ["key: é", "\xc3\xa9", ""],
];
const PROBED_KEYS = ["/a", "/a/x", "/b", "/c", "\0\xff", "\xc3\xa9", "!"];
const TYPE_NAMES = ["read", "write", "readwrite"];

const anyGrants = fc.uniqueArray(fc.tuple(fc.constantFrom(...RANGES), fc.nat(2)), {
  selector: ([range]) => range,
  maxLength: 3,
});
const ROLE_NAMES = ["app", "no", "two: words"];

export function anyFile({ hasQuotas }: { hasQuotas: boolean }): fc.Arbitrary<RandomFile> {
  const anyUser = fc.tuple(fc.subarray(ROLE_NAMES), fc.constantFrom("secret-1", "secret-2"));
  const mostly = <Value>(names: readonly string[], value: fc.Arbitrary<Value>) =>
    fc
      .tuple(...names.map(() => fc.option(value, { freq: 5 })))
      .map((all) => all.flatMap((one, at) => (one === null ? [] : [[names[at]!, one] as const])));
  const parts = fc.record({
    isEnabled: fc.nat(3).map((number) => number > 0),
    roles: mostly(ROLE_NAMES, anyGrants),
    users: mostly(["alice", "böb", CERTIFICATE_USER], anyUser),
    quotas: mostly(hasQuotas ? ["/a/", "/b/"] : [], fc.integer({ min: 1, max: 3 })),
  });
  return parts.map(({ isEnabled, roles, users: others, quotas }) => {
    const isDeclared = (role: string): boolean => roles.some(([name]) => name === role);
    const users = [
      { name: "root", held: ["root"], password: ROOT_PASSWORD },
      ...others.map(([name, [held, password]]) => ({
        name,
        held: held.filter(isDeclared),
        password,
      })),
    ];
    const lines = [
      `authentication: ${isEnabled}`,
      "users:",
      ...users.flatMap(({ name, held, password }) => [
        `  ${name}:`,
        `    ${name === CERTIFICATE_USER ? "no-password: true" : `password-env: ${password}`}`,
        `    roles: ${JSON.stringify(held)}`,
      ]),
      "roles:",
      ...roles.flatMap(([name, grants]) => [
        `  "${name}":`,
        ...grants.map(([[fields], type]) => `    - { access: ${TYPE_NAMES[type]}, ${fields} }`),
      ]),
      "quotas:",
      ...quotas.map(
        ([prefix, size]) => `  - { prefix: ${prefix}, bytes: ${size}M, keys: ${size} }`,
      ),
    ];
    const access = {
      isEnabled,
      users: Object.fromEntries(users.map(({ name, held }) => [name, held])),
      roles: Object.fromEntries(
        roles.map(([name, grants]) => [
          name,
          grants.map(([[, key, rangeEnd], type]) => ({ type, key, rangeEnd })),
        ]),
      ),
      quotas: Object.fromEntries(quotas.map(([prefix, size]) => [prefix, `${size}M:${size}`])),
    };
    const passwords = Object.fromEntries(
      users.flatMap(({ name, password }) => (name === CERTIFICATE_USER ? [] : [[name, password]])),
    );
    return { access, passwords, text: `${lines.join("\n")}\n` };
  });
}

/** Returns the state that applying `file` to `before` must produce. */
export function expectedAccess(before: Access, file: Access, prune: boolean): Access {
  if (prune) return file;
  const isOwn = (role: string): boolean => role.startsWith("etcdctl-apply/");
  const users = Object.entries(before.users).map(([name, held]) => [
    name,
    held.filter((role) => !isOwn(role)),
  ]);
  const roles = Object.entries(before.roles).filter(([name]) => !isOwn(name));
  return {
    isEnabled: file.isEnabled,
    users: { ...Object.fromEntries(users), ...file.users },
    roles: { ...Object.fromEntries(roles), ...file.roles },
    quotas: { ...before.quotas, ...file.quotas },
  };
}

/** Ignores the order, the role root, and one receipt for passwords. */
export function assertSameAccess(actual: Access, expected: Access): void {
  const normalized = ({ users, roles, ...rest }: Access) => {
    const receipt = Object.keys(roles).find((name) => name.startsWith("etcdctl-apply/passwords/"));
    return {
      ...rest,
      users: new Map(Object.entries(users).map(([name, held]) => [name, held.toSorted()])),
      roles: new Map(
        Object.entries(roles)
          .filter(([name]) => name !== "root" && name !== receipt)
          .map(([name, grants]) => [name, grants.map((grant) => JSON.stringify(grant)).sort()]),
      ),
    };
  };
  assert.deepEqual(normalized(actual), normalized(expected));
}

function isAllowed({ isEnabled, users, roles }: Access, user: string, type: number, key: string) {
  const covers = (grant: Grant): boolean =>
    (grant.type === type || grant.type === 2) &&
    (grant.rangeEnd === ""
      ? key === grant.key
      : key >= grant.key && (grant.rangeEnd === "\0" || key < grant.rangeEnd));
  return (
    !isEnabled || (users[user] ?? []).some((role) => role === "root" || roles[role]!.some(covers))
  );
}

/** Asserts that in the middle of a run, every user's access is as `before` or as `after` it. */
export function assertBetween(now: Access, before: Access, after: Access): void {
  for (const user of Object.keys({ ...before.users, ...after.users })) {
    for (const key of PROBED_KEYS) {
      for (const type of [0, 1]) {
        const [is, was, willBe] = [now, before, after].map((one) =>
          isAllowed(one, user, type, key),
        );
        const what = `${TYPE_NAMES[type]} ${JSON.stringify(key)}`;
        assert.ok(is === was || is === willBe, `${user} has ${is ? "gained" : "lost"} ${what}`);
      }
    }
  }
}
