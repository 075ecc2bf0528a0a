// Reads and validates an access file, including the passwords that it refers to.
//
// Every scalar is text (YAML's failsafe schema), so a user named `no` or a key such as `007` means
// what it says. No message contains a password, even one that was put into the wrong field.

import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import {
  type ErrorCode,
  isAlias,
  isMap,
  isScalar,
  isSeq,
  LineCounter,
  type Node,
  parseDocument,
  visit,
} from "yaml";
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

export interface Problem {
  readonly line: number;
  readonly text: string;
}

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
  const source = fileText(bytes);
  // Either would silently turn a name or a key into another one.
  const invalidAt = source.search(/[\0\ufffd]/);
  if (invalidAt >= 0) {
    const text = "this is not valid text; save the file as UTF-8";
    return [{ line: source.slice(0, invalidAt).split("\n").length, text }];
  }
  const reader = new Reader(source, sources);
  const file = reader.problems.length === 0 ? reader.read() : undefined;
  if (file !== undefined && reader.problems.length === 0) return file;
  return reader.problems.sort((a, b) => a.line - b.line);
}

const PASSWORD_FIELDS = ["password-file", "password-env", "no-password"] as const;
const RANGE_FIELDS = ["prefix", "key", "from-key"] as const;
const BOOLEANS = { true: /^(true|yes|on)$/i, false: /^(false|no|off)$/i };

/** Replaces the messages that speak of the parser instead of the file. */
const YAML_ERRORS: Partial<Record<ErrorCode, string>> = {
  MULTIPLE_DOCS: "the file has several documents",
  MULTILINE_IMPLICIT_KEY: 'expected a line like "name: value", with a space after the colon',
};

/** Ends the reading of one entry. The problem has already been recorded. */
class InvalidEntry extends Error {}

/** A key with nothing after its colon. */
function isBlank(node: Node | undefined): boolean {
  return node === undefined || (isScalar(node) && node.type === "PLAIN" && node.value === "");
}

class Reader {
  readonly problems: Problem[] = [];
  readonly #lines = new LineCounter();
  readonly #sources: PasswordSources;
  readonly #root: Node | undefined;
  /** The node that each alias stands for. */
  readonly #aliases = new Map<unknown, Node>();

  constructor(source: string, sources: PasswordSources) {
    this.#sources = sources;
    const document = parseDocument(source, {
      schema: "failsafe",
      lineCounter: this.#lines,
      // Pretty errors quote the line, and the library's check for unique keys is quadratic.
      prettyErrors: false,
      uniqueKeys: false,
    });
    // Later errors usually follow from the first. A warning is, for example, an unknown tag.
    const [error] = [...document.errors, ...document.warnings];
    if (error !== undefined) {
      const { line } = this.#lines.linePos(error.pos[0]);
      const reason = source.split("\n")[line - 1]?.includes("\u00a0")
        ? "the line has a no-break space (U+00A0); replace it with a space"
        : (YAML_ERRORS[error.code] ?? error.message.replace(/: .*/s, ""));
      this.problems.push({ line, text: `invalid YAML: ${reason}` });
    }
    const anchors = new Map<string, Node>();
    if (source.includes("*")) {
      visit(document, {
        Node: (_, node) => {
          if (!isAlias(node)) return void (node.anchor && anchors.set(node.anchor, node));
          const target = anchors.get(node.source);
          if (target !== undefined) this.#aliases.set(node, target);
          else this.#report(node, "the alias has no anchor; quote a value that begins with *");
        },
      });
    }
    this.#root = document.contents ?? undefined;
  }

  read(): AccessFile | undefined {
    return this.#try(() => {
      // With --prune, a file that a failed command has left empty would delete everything.
      if (isBlank(this.#root)) this.#fail(this.#root, "the file is empty");
      const names = ["authentication", "users", "roles", "quotas"] as const;
      const fields = this.#fields(this.#root!, "the file", names);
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

  #role(name: string, key: Node, value: Node | undefined): Permissions {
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
    if (!isValidRange(permission)) this.#fail(end, "range-end must sort after key");
    return permission;
  }

  #user(
    name: string,
    key: Node,
    value: Node | undefined,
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
    return { roles, password: password ?? { kind: "unmanaged" }, line: this.#lineOf(key) };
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
  #entries(node: Node | undefined, what: string): Map<string, { key: Node; value?: Node }> {
    const entries = new Map<string, { key: Node; value?: Node }>();
    if (isBlank(node)) return entries;
    if (!isMap(node)) this.#fail(node, `${what} must be a mapping, with entries like "name: …"`);
    for (const pair of node.items) {
      const key = this.#resolve(pair.key);
      const name = this.#text(key);
      if (entries.has(name)) this.#report(key, `${quote(name)} appears twice in ${what}`);
      entries.set(name, pair.value === null ? { key } : { key, value: this.#resolve(pair.value) });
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
      // Without a space after its colon, a value is part of the name.
      const shown = quote(name.replace(/[:=].*/s, ""));
      if (value === undefined) this.#fail(key, `${shown} needs a colon, a space and a value`);
      if (!names.includes(name as Name))
        this.#fail(key, `unknown field ${shown}; ${what} can have ${listOf(names)}`);
      fields[name as Name] = value;
    }
    return fields;
  }

  #list(node: Node | undefined, what: string): Node[] {
    if (isBlank(node)) return [];
    if (!isSeq(node)) this.#fail(node, `${what} must be a list`);
    return node.items.map((item) => this.#resolve(item));
  }

  #text(node: Node): string {
    // A blank prefix, as a template leaves it for an unset variable, would grant every key.
    if (isBlank(node)) this.#fail(node, 'a value is missing; write "" if it is meant to be empty');
    if (!isScalar(node) || typeof node.value !== "string") this.#fail(node, "expected text");
    if (/\p{Surrogate}/u.test(node.value)) this.#fail(node, "the text is not valid Unicode");
    return node.value;
  }

  #boolean(node: Node): boolean {
    const text = this.#text(node);
    if (BOOLEANS.true.test(text)) return true;
    return BOOLEANS.false.test(text) ? false : this.#fail(node, "expected true or false");
  }

  /** Reads text, or any bytes as `{ base64: … }`. */
  #key(node: Node): string {
    if (!isMap(node)) return latin1(bytesOf(this.#text(node)));
    const text = this.#text(this.#fields(node, "a binary key", ["base64"]).base64 ?? node);
    const bytes = Buffer.from(text, "base64");
    if (bytes.toString("base64") !== text) this.#fail(node, "this is not valid base64");
    return latin1(bytes);
  }

  #resolve(node: unknown): Node {
    return this.#aliases.get(node) ?? (node as Node);
  }

  #lineOf(node: Node | undefined): number {
    return this.#lines.linePos(node?.range?.[0] ?? 0).line;
  }

  #report(node: Node | undefined, text: string): void {
    this.problems.push({ line: this.#lineOf(node), text });
  }

  #fail(node: Node | undefined, text: string): never {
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
