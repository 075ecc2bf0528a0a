// Reads and validates an access file, including the passwords that it refers to.
//
// No message contains a password, even one that was put into the wrong field.

import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { bytesOf } from "../../../../base/byte-text.ts";
import { listOf } from "../../../../base/english.ts";
import { fileErrorText } from "../../../../base/file-error.ts";
import { latin1, latin1Bytes } from "../../../../base/latin1.ts";
import { fileText } from "../../../../cli/file-text.ts";
import { quote } from "../../../../cli/go-text.ts";
import { MAX_QUOTAS, parseQuota } from "../../../../server/admission/quota-keys.ts";
import { passwordFromText } from "../../../../server/auth/passwords.ts";
import { checkName, ROOT } from "../../../../state/auth/auth-store.ts";
import { isValidRange, OPEN_END } from "../../../../state/auth/role-permissions.ts";
import {
  ACCESS_KINDS,
  type AccessFile,
  type DeclaredUser,
  type Password,
  type Permission,
  type Permissions,
  permissionsOf,
  RESERVED_PREFIX,
  rangeOfPrefix,
} from "./model.ts";
import { type Node, type Problem, parseYamlTree } from "./yaml-tree.ts";

export interface PasswordSources {
  /** The base of relative paths. */
  readonly directory: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
}

/** Returns the file, or all of its problems in the order of their lines. */
export function parseAccessFile(
  bytes: Uint8Array,
  sources: PasswordSources,
): AccessFile | Problem[] {
  const root = parseYamlTree(fileText(bytes));
  if (!("kind" in root)) return [root];
  const reader = new Reader(sources);
  const file = reader.read(root);
  if (file !== undefined && reader.problems.length === 0) return file;
  return reader.problems.sort((a, b) => a.line - b.line);
}

const PASSWORD_FIELDS = ["password-file", "password-env", "no-password"] as const;
const RANGE_FIELDS = ["prefix", "key", "from-key"] as const;
const BOOLEANS = { true: /^(true|yes|on)$/i, false: /^(false|no|off)$/i };

/** Ends the reading of one entry. The problem has already been recorded. */
class InvalidEntry extends Error {}

class Reader {
  readonly problems: Problem[] = [];
  readonly #sources: PasswordSources;

  constructor(sources: PasswordSources) {
    this.#sources = sources;
  }

  read(root: Node): AccessFile | undefined {
    return this.#try(() => {
      const names = ["authentication", "users", "roles", "quotas"] as const;
      const fields = this.#fields(root, "the file", names);
      const roleEntries = this.#entries(fields.roles, "roles");
      const roles = new Map<string, Permissions>();
      for (const [name, { key, value }] of roleEntries) {
        this.#try(() => roles.set(name, this.#role(name, key, value)));
      }
      const users = new Map<string, DeclaredUser>();
      for (const [name, { key, value }] of this.#entries(fields.users, "users")) {
        this.#try(() => users.set(name, this.#user(name, key, value, roleEntries)));
      }
      const quotas = new Map<string, string>();
      for (const item of this.#list(fields.quotas, "quotas")) {
        this.#try(() => this.#addQuota(item, quotas));
      }
      const authentication = fields.authentication && this.#boolean(fields.authentication);
      return { authentication, users, roles, quotas };
    });
  }

  #role(name: string, key: Node, value: Node): Permissions {
    this.#checkName(name, key);
    if (name === ROOT) this.#fail(key, "the role root is built in; remove it from roles");
    if (name.startsWith(RESERVED_PREFIX))
      this.#fail(key, `role names that begin with ${RESERVED_PREFIX} are reserved`);
    const items = this.#list(value, "a role's permissions");
    return permissionsOf(items.flatMap((item) => this.#try(() => this.#permission(item)) ?? []));
  }

  #permission(node: Node): Permission {
    const fields = this.#fields(node, "a permission", ["access", ...RANGE_FIELDS, "range-end"]);
    const kind = fields.access && this.#text(fields.access).toLowerCase();
    const access = ACCESS_KINDS.find((candidate) => candidate === kind);
    if (access === undefined)
      this.#fail(fields.access ?? node, `access must be ${listOf(ACCESS_KINDS, "or")}`);
    const [field, another] = RANGE_FIELDS.filter((name) => fields[name] !== undefined);
    if (field === undefined || another !== undefined)
      this.#fail(node, `a permission needs exactly one of ${listOf(RANGE_FIELDS)}`);
    const end = fields["range-end"];
    if (end !== undefined && field !== "key") this.#fail(end, "range-end is valid only with key");
    const key = this.#key(fields[field]!);
    if (field === "prefix") return { access, ...rangeOfPrefix(key) };
    if (field === "from-key") return { access, key: key || "\0", rangeEnd: OPEN_END };
    const permission = { access, key, rangeEnd: end === undefined ? "" : this.#key(end) };
    if (key === "") this.#fail(node, 'a key cannot be empty; for all keys, write prefix: ""');
    if (!isValidRange(permission)) this.#fail(end ?? node, "range-end must sort after key");
    return permission;
  }

  #user(
    name: string,
    key: Node,
    value: Node,
    declaredRoles: ReadonlyMap<string, unknown>,
  ): DeclaredUser {
    this.#checkName(name, key);
    const fields = this.#fields(value, "a user", ["roles", ...PASSWORD_FIELDS]);
    const roles = new Set<string>();
    for (const item of this.#list(fields.roles, "a user's roles")) {
      const role = this.#text(item);
      if (role === ROOT || declaredRoles.has(role)) roles.add(role);
      else this.#report(item, `the role ${quote(role)} is not declared under roles`);
    }
    const [field, another] = PASSWORD_FIELDS.filter((one) => fields[one] !== undefined);
    if (another !== undefined) this.#fail(key, `a user cannot have both ${field} and ${another}`);
    const password = field && this.#password(field, fields[field]!);
    return { roles, password: password ?? { kind: "unmanaged" }, line: key.line };
  }

  #password(field: (typeof PASSWORD_FIELDS)[number], node: Node): Password {
    if (field === "no-password") return { kind: this.#boolean(node) ? "none" : "unmanaged" };
    const source = this.#text(node);
    let content: string | undefined;
    if (field === "password-env") {
      const { environment } = this.#sources;
      content = Object.hasOwn(environment, source) ? environment[source] : undefined;
      // Anything else may be the password itself, for example after a shell has expanded it.
      const shown = /^[A-Z]+(_[A-Z\d]+)+$/.test(source) ? source : "that password-env names";
      if (content === undefined) this.#fail(node, `the variable ${shown} is not set`);
    } else {
      const { directory } = this.#sources;
      try {
        content = fileText(readFileSync(resolve(directory, source)));
      } catch (error) {
        const reason = fileErrorText("cannot read", "the password-file", error);
        this.#fail(node, `${reason} (a relative path starts at ${resolve(directory)})`);
      }
    }
    const text = passwordFromText(content);
    if (text instanceof Error) this.#fail(node, `${field}: ${text.message}`);
    return { kind: "text", text };
  }

  #addQuota(node: Node, quotas: Map<string, string>): void {
    const fields = this.#fields(node, "a quota", ["prefix", "bytes", "keys"]);
    if (fields.prefix === undefined || (fields.bytes ?? fields.keys) === undefined)
      this.#fail(node, "a quota needs a prefix, and bytes, keys or both");
    const prefix = this.#key(fields.prefix);
    const bytes = fields.bytes === undefined ? "" : this.#text(fields.bytes);
    const keys = fields.keys === undefined ? "" : `:${this.#text(fields.keys)}`;
    if (fields.bytes && (bytes.includes(":") || parseQuota("/", bytes) instanceof Error))
      this.#fail(fields.bytes, "bytes must be a whole number, optionally followed by K, M or G");
    if (fields.keys && parseQuota("/", keys) instanceof Error)
      this.#fail(fields.keys, "keys must be a whole number");
    const quota = parseQuota(prefix, bytes + keys);
    if (quota instanceof Error) this.#fail(fields.prefix, quota.message);
    if (quotas.has(prefix)) this.#fail(node, `${quote(latin1Bytes(prefix))} already has a quota`);
    if (quotas.size === MAX_QUOTAS) this.#fail(node, `only ${MAX_QUOTAS} quotas are enforced`);
    quotas.set(prefix, bytes + keys);
  }

  #checkName(name: string, node: Node): void {
    if (name === "" || checkName(name) !== null) this.#fail(node, "the name is empty or too long");
  }

  // The shapes of YAML.

  /** Returns the pairs of a mapping by their keys. */
  #entries(node: Node | undefined, what: string): Map<string, { key: Node; value: Node }> {
    const entries = new Map<string, { key: Node; value: Node }>();
    if (node === undefined || node.kind === "blank") return entries;
    if (node.kind !== "mapping")
      this.#fail(node, `${what} must be a mapping, with entries like "name: …"`);
    for (let at = 0; at < node.items.length; at += 2) {
      const key = node.items[at]!;
      const name = this.#text(key);
      if (entries.has(name)) this.#report(key, `${quote(name)} appears twice in ${what}`);
      entries.set(name, { key, value: node.items[at + 1]! });
    }
    return entries;
  }

  #fields<Name extends string>(
    node: Node | undefined,
    what: string,
    names: readonly Name[],
  ): Partial<Record<Name, Node>> {
    const fields: Partial<Record<Name, Node>> = {};
    for (const [name, { key, value }] of this.#entries(node, what)) {
      if (!names.includes(name as Name)) {
        // Without a space after its colon, a value is part of the name.
        const [shown = "", value] = name.split(/[:=\s]/);
        if (value !== undefined) this.#fail(key, `${quote(shown)} needs a colon and a space`);
        this.#fail(key, `unknown field ${quote(shown)}; ${what} can have ${listOf(names)}`);
      }
      fields[name as Name] = value;
    }
    return fields;
  }

  #list(node: Node | undefined, what: string): Node[] {
    if (node === undefined || node.kind === "blank") return [];
    if (node.kind !== "list") this.#fail(node, `${what} must be a list`);
    return node.items;
  }

  #text(node: Node): string {
    // A blank prefix, as a template leaves it for an unset variable, would grant every key.
    if (node.kind === "blank")
      this.#fail(node, 'a value is missing; write "" if it is meant to be empty');
    if (node.kind !== "text") this.#fail(node, "expected text");
    if (/\p{Surrogate}/u.test(node.text)) this.#fail(node, "the text is not valid Unicode");
    return node.text;
  }

  #boolean(node: Node): boolean {
    const text = this.#text(node);
    if (BOOLEANS.true.test(text)) return true;
    return BOOLEANS.false.test(text) ? false : this.#fail(node, "expected true or false");
  }

  /** Reads text, or any bytes as `{ base64: … }`. */
  #key(node: Node): string {
    if (node.kind !== "mapping") return latin1(bytesOf(this.#text(node)));
    const text = this.#text(this.#fields(node, "a binary key", ["base64"]).base64 ?? node);
    const bytes = Buffer.from(text, "base64");
    if (bytes.toString("base64") !== text) this.#fail(node, "this is not valid base64");
    return latin1(bytes);
  }

  #report(node: Node, text: string): void {
    this.problems.push({ line: node.line, text });
  }

  #fail(node: Node, text: string): never {
    this.#report(node, text);
    throw new InvalidEntry();
  }

  #try<Value>(read: () => Value): Value | undefined {
    try {
      return read();
    } catch (error) {
      if (error instanceof InvalidEntry) return undefined;
      throw error;
    }
  }
}
