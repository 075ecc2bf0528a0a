// Writes a cluster's state as an access file, which `apply` reads back as the same state.

import { validText } from "../../../../base/byte-text.ts";
import { latin1Bytes } from "../../../../base/latin1.ts";
import { quote } from "../../../../cli/go-text.ts";
import { parseQuota } from "../../../../server/admission/quota-keys.ts";
import { ROOT } from "../../../../state/auth/auth-store.ts";
import { isValidRange } from "../../../../state/auth/role-permissions.ts";
import { type AccessState, type Permission, RESERVED_PREFIX, rangeFields } from "./model.ts";

/** Characters that an editor or a terminal could hide or change. */
const INVISIBLE = /[\p{C}\p{Zl}\p{Zp}\ufffd]/gu;

type KeyField = string | { readonly base64: string };
type Fields = Readonly<Record<string, KeyField>>;

/** The file's content. As JSON, it is also a valid file. */
export interface FileContent {
  readonly authentication: boolean;
  readonly users: Readonly<Record<string, { readonly roles: readonly string[] }>>;
  readonly roles: Readonly<Record<string, readonly Fields[]>>;
  readonly quotas: readonly Fields[];
}

function keyField(key: string): KeyField {
  const bytes = latin1Bytes(key);
  const text = validText(bytes);
  if (text !== undefined && text.search(INVISIBLE) < 0) return text;
  return { base64: Buffer.from(bytes).toString("base64") };
}

export function permissionFields(permission: Permission): Fields {
  const range = rangeFields(permission).map(([name, key]) => [name, keyField(key)]);
  return { access: permission.access, ...Object.fromEntries(range) };
}

export function quotaFields(prefix: string, limits = ""): Fields {
  const [bytes, keys] = limits.split(":");
  return { prefix: keyField(prefix), ...(bytes ? { bytes } : {}), ...(keys ? { keys } : {}) };
}

/** `omitted` describes what the cluster has, but a file cannot declare. */
export function fileContentOf(state: AccessState): { content: FileContent; omitted: string[] } {
  const omitted: string[] = [];
  const isKept = (isValid: boolean, what: () => string): boolean => {
    if (!isValid) omitted.push(what());
    return isValid;
  };
  const users = Array.from(state.users, ([name, roles]) => {
    const kept = [...roles].filter((role) =>
      isKept(
        !role.startsWith(RESERVED_PREFIX),
        () => `the temporary role ${quote(role)} of user ${quote(name)}, from an unfinished apply`,
      ),
    );
    return [name, { roles: kept }];
  });
  const roles = [...state.roles]
    .filter(([name]) => name !== ROOT && !name.startsWith(RESERVED_PREFIX))
    .map(([name, permissions]) => {
      // etcd 3.4 and early releases of 3.5 accept such ranges.
      const what = (): string => `a permission of role ${quote(name)} with an invalid range`;
      const kept = [...permissions.values()].filter((one) => isKept(isValidRange(one), what));
      return [name, kept.map(permissionFields)];
    });
  const quotas = [...state.quotas]
    .filter(([prefix, limits]) =>
      isKept(
        !(parseQuota(prefix, limits) instanceof Error),
        () => `the invalid quota of ${quote(latin1Bytes(prefix))}`,
      ),
    )
    .map(([prefix, limits]) => quotaFields(prefix, limits));
  const { authentication } = state;
  const named = { users: Object.fromEntries(users), roles: Object.fromEntries(roles) };
  return { content: { authentication, ...named, quotas }, omitted };
}

/** Like `JSON.stringify`, but escapes every invisible character. */
export function jsonText(value: unknown): string {
  const escaped = (unit: string): string =>
    `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return JSON.stringify(value).replace(INVISIBLE, (found) => found.split("").map(escaped).join(""));
}

/** What every YAML parser reads as the same text or number without quotes. */
const PLAIN = /^(?!(y|n|yes|no|on|off|true|false|null)$)([a-z_/][\w./@-]*|[1-9]\d*[KMG]?)$/i;

function scalar(value: KeyField): string {
  if (typeof value !== "string") return flowMapping(value);
  return PLAIN.test(value) ? value : jsonText(value);
}

function flowMapping(fields: Fields): string {
  const pairs = Object.entries(fields).map(([name, value]) => `${name}: ${scalar(value)}`);
  return `{ ${pairs.join(", ")} }`;
}

function block(head: string, empty: string, lines: readonly string[]): string[] {
  return lines.length === 0 ? [`${head}: ${empty}`] : [`${head}:`, ...lines.map((l) => `  ${l}`)];
}

export function yamlText({ authentication, users, roles, quotas }: FileContent): string {
  const item = (fields: Fields): string => `- ${flowMapping(fields)}`;
  const userLines = Object.entries(users).flatMap(([name, user]) =>
    block(scalar(name), "", [`roles: [${user.roles.map(scalar).join(", ")}]`]),
  );
  const roleLines = Object.entries(roles).flatMap(([name, permissions]) =>
    block(scalar(name), "[]", permissions.map(item)),
  );
  return [
    "# Passwords cannot be read from a cluster. To create these users in another one, give each a",
    "# password-file, a password-env or no-password: true.",
    `authentication: ${authentication}`,
    ...block("users", "{}", userLines),
    ...block("roles", "{}", roleLines),
    ...block("quotas", "[]", quotas.map(item)),
    "",
  ].join("\n");
}
