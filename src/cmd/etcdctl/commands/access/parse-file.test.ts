import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import fc from "fast-check";
import { SEED } from "../../../../../test/support/seed.ts";
import { temporaryDirectory } from "../../../../../test/support/temporary-directory.ts";
import { bytesOf } from "../../../../base/byte-text.ts";
import { latin1 } from "../../../../base/latin1.ts";
import { isValidRange } from "../../../../state/auth/role-permissions.ts";
import { toBytes } from "../../../common/console.ts";
import { fileContentOf, jsonText, yamlText } from "./format-file.ts";
import { ACCESS_KINDS, type AccessFile, permissionsOf, rangeOfPrefix } from "./model.ts";
import { parseAccessFile } from "./parse-file.ts";

const directory = temporaryDirectory("access-file");
const environment = { ROOT_PASSWORD: "hunter2", EMPTY: "", LONG: "x".repeat(73) };

function parsed(bytes: Uint8Array): AccessFile {
  const file = parseAccessFile(bytes, { directory, environment });
  assert.ok(!Array.isArray(file), JSON.stringify(file));
  return file;
}

function problems(input: string | Uint8Array): string {
  const bytes = typeof input === "string" ? bytesOf(input) : input;
  const result = parseAccessFile(bytes, { directory, environment });
  assert.ok(Array.isArray(result), "the file was accepted");
  return result.map(({ line, text }) => `${line}: ${text}`).join("\n");
}

const FILE = `---
authentication: yes
users:
  root: { password-env: ROOT_PASSWORD, roles: [root] }
  zoë:
    password-file: password   # relative to this file
    roles: &both [no, 007]
  cert: { no-password: true, roles: *both }
roles:
  no:
    - { access: read, prefix: /é/ }
    - { access: WRITE, prefix: /é/ }
  007:
    - access: read
      key: 010
      range-end: { base64: /w== }
quotas:
  - { prefix: /a/, bytes: 200M }
`;

const utf16 = (text: string): Buffer => Buffer.from(`\ufeff${text}`, "utf16le");
const crlf = (text: string): string => text.replaceAll("\n", "\r\n");
const ENCODINGS: Readonly<Record<string, (text: string) => Uint8Array>> = {
  "UTF-8": bytesOf,
  CRLF: (text) => bytesOf(crlf(text)),
  "a byte order mark": (text) => bytesOf(`\ufeff${text}`),
  "UTF-16LE and CRLF": (text) => utf16(crlf(text)),
  "UTF-16BE": (text) => utf16(text).swap16(),
  "no final newline": (text) => bytesOf(text.trimEnd()),
};

for (const [name, encode] of Object.entries(ENCODINGS)) {
  test(`reads a file and a password file with ${name}`, () => {
    writeFileSync(join(directory, "password"), encode("pässword \n"));
    const text = name === "no final newline" ? "pässword" : "pässword ";
    const both = new Set(["no", "007"]);
    assert.deepEqual(parsed(encode(FILE)), {
      authentication: true,
      users: new Map([
        [
          "root",
          { roles: new Set(["root"]), password: { kind: "text", text: "hunter2" }, line: 4 },
        ],
        ["zoë", { roles: both, password: { kind: "text", text }, line: 5 }],
        ["cert", { roles: both, password: { kind: "none" }, line: 8 }],
      ]),
      roles: new Map([
        ["no", permissionsOf([{ access: "readwrite", key: "/\xc3\xa9/", rangeEnd: "/\xc3\xa90" }])],
        ["007", permissionsOf([{ access: "read", key: "010", rangeEnd: "\xff" }])],
      ]),
      quotas: new Map([["/a/", "200M"]]),
    });
    assert.match(problems(encode(FILE.replace("WRITE", "all"))), /^12: access must be/);
  });
}

test("names the line of every error, and never a password", () => {
  const permission = (fields: string): string => `roles:\n  r:\n    - { ${fields} }`;
  const user = (fields: string): string => `users:\n  u:\n    ${fields}`;
  const quota = (fields: string): string => `quotas:\n  - { ${fields} }`;
  for (const [input, expected] of [
    ["# nothing\n", /^1: the file is empty/],
    ["hunter2", /^1: the file must be a mapping/],
    ["users:\n\tu: {}", /^2: invalid YAML: tab/],
    ["users: {}\n---\nroles: {}", /^3: the file has several documents/],
    ['users: {}\n"a" hunter2', /^2: invalid YAML/],
    ["authentication:\u00a0true\nusers: {}", /invalid YAML: .*line 1 has a no-break space/],
    ["```yaml\nusers: {}", /^1: invalid YAML/],
    ["[".repeat(100_000), /^1: invalid YAML/],
    ["users: !hunter2!x a", /^1: /],
    ["users: {}\nuser: {}", /^2: unknown field "user"/],
    ["users:\n  u:\n  u:", /^3: "u" appears twice in users/],
    ["users: *hunter2", /^1: the alias has no anchor/],
    ["users: &a { u: *a }", /^1: unknown field "u"/],
    ["authentication: maybe", /^1: expected true or false/],
    [Buffer.from("users:\n  zoë:", "latin1"), /^2: this is not valid text/],
    [Buffer.from("users: {}", "utf16le"), /^1: this is not valid text/],
    [
      user("password: hunter2"),
      /^3: unknown field "password"; a user can have roles, password-file/,
    ],
    [user("{ password:hunter2 }"), /^3: "password" needs a colon and a space/],
    [user("password-env: hunter2"), /^3: the variable that password-env names is not set/],
    [user("password-env: SHOP_PASSWORD"), /^3: the variable SHOP_PASSWORD is not set/],
    [user("password-env: EMPTY"), /^3: password-env: the password must have 1 to 72 bytes/],
    [user("password-env: LONG"), /^3: password-env: the password must have 1 to 72 bytes/],
    [user("password-file: hunter2"), /^3: cannot read the password-file: no such file/],
    [user("{ password-env: LONG, no-password: true }"), /^2: a user cannot have both/],
    [user("roles: [a,\n      b]"), /^3: the role "a" is not declared.*\n4: the role "b"/],
    [user("roles: root"), /^3: a user's roles must be a list/],
    ["roles:\n  root:", /^2: the role root is built in/],
    ["roles:\n  etcdctl-apply/x:", /^2: .* are reserved/],
    [permission("access: read"), /^3: a permission needs exactly one of/],
    [permission("access: read, key: a, prefix: a"), /^3: a permission needs exactly one of/],
    [permission("access: read, prefix: "), /^3: a value is missing/],
    [permission('access: read, key: ""'), /^3: a key cannot be empty/],
    [permission("access: read, key: b, range-end: a"), /^3: range-end must sort after key/],
    [permission("access: read, prefix: a, range-end: b"), /^3: range-end is valid only with key/],
    [permission("access: read, key: { base64: a_ }"), /^3: this is not valid base64/],
    [permission("access: read, key: !!binary YQ=="), /^3: /],
    [quota("prefix: /a, keys: 1"), /^2: the prefix must end with a slash/],
    [quota("prefix: /a/, bytes: 1.5G"), /^2: bytes must be a whole number/],
    [quota("prefix: /a/, keys: 1K"), /^2: keys must be a whole number/],
    [quota("prefix: /a/"), /^2: a quota needs/],
    [`${quota("prefix: /, keys: 1")}\n  - { prefix: /, keys: 2 }`, /^3: "\/" already has a quota/],
  ] as const) {
    const text = problems(input);
    assert.match(text, expected);
    assert.doesNotMatch(text, /hunter2/);
  }
});

test("an exported state is read back unchanged, whatever its names and keys", () => {
  const awkward = fc.constantFrom(
    ..."\r\n\t\0\"'\\ :#*&-,[{~01\x7f\x85\u2028\u202e\ufeff\ufffd\u{1f600}é",
  );
  const anyName = fc.oneof(
    fc.string({ unit: "binary", minLength: 1 }),
    fc.string({ unit: awkward, minLength: 1, maxLength: 4 }),
    fc.constantFrom("no", "null", "__proto__", "<<", "1e3"),
  );
  const anyKey = fc.oneof(anyName.map(bytesOf), fc.uint8Array()).map((bytes) => latin1(bytes));
  const anyRange = fc.oneof(
    anyKey.map(rangeOfPrefix),
    fc.record({ key: anyKey, rangeEnd: fc.oneof(anyKey, fc.constantFrom("", "\0")) }),
  );
  const anyPermission = fc
    .tuple(fc.constantFrom(...ACCESS_KINDS), anyRange.filter(isValidRange))
    .map(([access, range]) => ({ access, ...range }));
  const anyRoles = fc.array(fc.tuple(anyName, fc.array(anyPermission).map(permissionsOf)));
  const property = fc.property(anyRoles, anyName, anyKey, (roleList, user, prefix) => {
    const [roles, quotas] = [new Map(roleList), new Map([[`${prefix}/`, "5K:7"]])];
    const users = new Map([[user, new Set(roles.keys())]]);
    const { content } = fileContentOf({
      authentication: true,
      authRevision: 1,
      users,
      roles,
      quotas,
    });
    for (const text of [yamlText(content), jsonText(content)]) {
      const file = parsed(toBytes(text));
      assert.deepEqual([file.roles, file.quotas], [roles, quotas]);
      assert.deepEqual(file.users.get(user)?.roles, users.get(user));
    }
  });
  fc.assert(property, { seed: SEED });
});
