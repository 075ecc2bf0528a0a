// Reads `--config-file`, in YAML 1.1 or JSON. Keys are flag names, except that TLS, discovery and
// socket options are nested in groups. A value that has the type of etcd's field means the same as
// in etcd, so an integer duration is in nanoseconds. Any other scalar is parsed like the flag's
// value, where etcd would reject it. Error messages match Go's decoder, because etcd prints them.
//
// As in etcd, unknown keys are ignored, but we log them. A misplaced TLS option fails startup,
// because ignoring it would leave the member open to every client.

import { readFileSync } from "node:fs";
import { fileErrorText } from "../../base/file-error.ts";
import { pushAll } from "../../base/lists.ts";
import { ParseError } from "../../cli/go-text.ts";
import { type YamlNode, yamlValue } from "../../cli/yaml-node.ts";
import type { ServerFlag } from "../../config/flag.ts";
import { type FlagValues, findSetting } from "../../config/flags.ts";
import { findRemovedFlag, removedFlagText } from "./removed-flags.ts";

/** A malformed list of URLs. etcd prints this error directly, not through its log. */
export class FileUrlError extends Error {
  override name = "FileUrlError";
}

/** Maps the keys of each group to flags. */
const GROUPS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  "client-transport-security": {
    "cert-file": "cert-file",
    "key-file": "key-file",
    "client-cert-file": "client-cert-file",
    "client-key-file": "client-key-file",
    "client-cert-auth": "client-cert-auth",
    "trusted-ca-file": "trusted-ca-file",
    "auto-tls": "auto-tls",
    "allowed-hostname": "client-cert-allowed-hostname",
    "allowed-cn": "client-cert-allowed-cn",
    "skip-client-san-verification": "client-skip-client-san-verification",
  },
  "peer-transport-security": {
    "cert-file": "peer-cert-file",
    "key-file": "peer-key-file",
    "client-cert-file": "peer-client-cert-file",
    "client-key-file": "peer-client-key-file",
    "client-cert-auth": "peer-client-cert-auth",
    "trusted-ca-file": "peer-trusted-ca-file",
    "auto-tls": "peer-auto-tls",
    "allowed-hostname": "peer-cert-allowed-hostname",
    "allowed-cn": "peer-cert-allowed-cn",
    "skip-client-san-verification": "peer-skip-client-san-verification",
  },
  "socket-options": { "reuse-port": "socket-reuse-port", "reuse-address": "socket-reuse-address" },
  "discovery-config": { token: "discovery-token" },
  "discovery-config.client": {
    endpoints: "discovery-endpoints",
    "dial-timeout": "discovery-dial-timeout",
    "request-timeout": "discovery-request-timeout",
    "keepalive-time": "discovery-keepalive-time",
    "keepalive-timeout": "discovery-keepalive-timeout",
  },
  "discovery-config.client.secure": {
    cert: "discovery-cert",
    key: "discovery-key",
    cacert: "discovery-cacert",
    "insecure-transport": "discovery-insecure-transport",
    "insecure-skip-tls-verify": "discovery-insecure-skip-tls-verify",
  },
  "discovery-config.client.auth": {
    username: "discovery-user",
    password: "discovery-password",
  },
};

/** Go's type name of each group, for error messages. */
const GROUP_TYPES: Readonly<Record<string, string>> = {
  "client-transport-security": "embed.securityConfig",
  "peer-transport-security": "embed.securityConfig",
  "socket-options": "transport.SocketOpts",
  "discovery-config": "v3discovery.DiscoveryConfig",
  "discovery-config.client": "clientv3.ConfigSpec",
  "discovery-config.client.secure": "clientv3.SecureConfig",
  "discovery-config.client.auth": "clientv3.AuthConfig",
};

/**
 * Flags that are not accepted at the top level of the file, because they exist only on the command
 * line or belong in a group. They are treated as unknown keys.
 */
const INVALID_TOP_LEVEL_KEYS = new Set([
  "config-file",
  "version",
  "raft-read-timeout",
  "raft-write-timeout",
  ...Object.values(GROUPS).flatMap((group) => Object.values(group)),
]);

/**
 * Options that etcd first decodes as strings. Their error messages name the struct `configJSON`.
 */
const DECODED_AS_STRINGS = new Set([
  "listen-peer-urls",
  "listen-client-urls",
  "listen-client-http-urls",
  "initial-advertise-peer-urls",
  "advertise-client-urls",
  "cors",
  "host-whitelist",
  "client-transport-security",
  "peer-transport-security",
  "feature-gates",
]);

const URL_LISTS = new Set([...DECODED_AS_STRINGS, "listen-metrics-urls"].filter(isUrlList));

function isUrlList(name: string): boolean {
  return name.endsWith("-urls") || name === "cors";
}

/** Returns where a setting goes, such as "socket-options.reuse-port", or undefined if nowhere. */
export function fileKeyOf(name: string): string | undefined {
  for (const [group, flags] of Object.entries(GROUPS)) {
    const key = Object.keys(flags).find((candidate) => flags[candidate] === name);
    if (key !== undefined) return `${group}.${key}`;
  }
  return INVALID_TOP_LEVEL_KEYS.has(name) ? undefined : name;
}

/**
 * Applies the file's settings to `values`. Returns the unknown keys, except those whose value is
 * null, "" or false, because ignoring them is harmless.
 *
 * @throws ParseError, FileUrlError
 */
export async function applyConfigFile(path: string, values: FlagValues): Promise<string[]> {
  const document = await parseFile(read(path));
  if (isNull(document)) return [];
  if (document.kind !== "map") {
    throw decodeError(
      `cannot unmarshal ${typeName(document)} into Go value of type embed.configYAML`,
    );
  }
  const ignored = applyGroup("", document.entries, values);
  // An empty group usually means that its options are not indented under it. For the client group,
  // `checkMisplaced` reports that mistake.
  if (isNull(document.entries.get("peer-transport-security"))) {
    throw new ParseError("invalid peer-transport-security");
  }
  for (const key of ignored) checkMisplaced(key, values);
  return ignored;
}

/**
 * Checks an ignored key. A TLS option outside its group usually means an indentation mistake.
 *
 * @throws ParseError if the option is not set in the group either
 */
function checkMisplaced(key: string, values: FlagValues): void {
  for (const group of ["client-transport-security", "peer-transport-security"]) {
    const flags = GROUPS[group]!;
    const option = Object.keys(flags).find((name) => name === key || flags[name] === key);
    if (option === undefined) continue;
    if (values.isSet(flags[option]!)) return;
    throw new ParseError(
      `${key} is ignored at the top level of the file: nest it under ${group} as ${option}`,
    );
  }
}

function read(path: string): Uint8Array {
  try {
    return readFileSync(path);
  } catch (error) {
    const verb = (error as NodeJS.ErrnoException).code === "EISDIR" ? "read" : "open";
    throw new ParseError(fileErrorText(verb, path, error));
  }
}

async function parseFile(bytes: Uint8Array): Promise<YamlNode> {
  // Loaded on demand to keep startup fast, since most members have no configuration file.
  const { parseYaml } = await import("../../cli/yaml.ts");
  try {
    return parseYaml(bytes);
  } catch (error) {
    throw new ParseError(`error converting YAML to JSON: yaml: ${(error as Error).message}`);
  }
}

function isNull(node: YamlNode | undefined): boolean {
  return node?.kind === "scalar" && node.value === null;
}

function applyGroup(
  group: string,
  settings: ReadonlyMap<string, YamlNode>,
  values: FlagValues,
): string[] {
  const ignored: string[] = [];
  for (const rawKey of [...settings.keys()].sort()) {
    const node = settings.get(rawKey)!;
    // Go's JSON decoder is case-insensitive, so "Client-Cert-Auth" must not be ignored.
    const key = rawKey.toLowerCase();
    const path = group === "" ? key : `${group}.${key}`;
    if (isNull(node)) continue;
    if (Object.hasOwn(GROUPS, path)) {
      if (node.kind !== "map") throw fieldError(path, typeName(node), GROUP_TYPES[path]!);
      pushAll(ignored, applyGroup(path, node.entries, values));
      continue;
    }
    const name = group === "" ? key : GROUPS[group]![key];
    const flag = name !== undefined && fileKeyOf(name) === path ? findSetting(name) : undefined;
    const value = yamlValue(node);
    if (flag !== undefined) applyOption(flag, path, node, values);
    else if (value !== "" && findRemovedFlag(path))
      values.removed.set(path, removedFlagText(path, value));
    else if (value !== "" && value !== false) ignored.push(path);
  }
  return ignored;
}

function applyOption(flag: ServerFlag, path: string, node: YamlNode, values: FlagValues): void {
  const { goType } = flag.kind;
  const mismatch = typeMismatch(path, node, goType);
  if (mismatch === undefined) {
    const value = goValue(node);
    if (goType === "string") applyText(flag, value as string, values);
    else values.set(flag.name, value);
    return;
  }
  const text = flagText(flag, node);
  if (text === undefined) throw mismatch;
  const isEtcdFlag = flag.since.length > 0;
  if (isEtcdFlag) values.looselyTypedKeys.push(path);
  try {
    // As in the environment, an empty value leaves the default.
    if (text !== "") values.parse(flag, text);
  } catch (error) {
    if (!(error instanceof ParseError)) throw error;
    if (isEtcdFlag) throw mismatch;
    throw new ParseError(`line ${node.line}: invalid value for ${path}: ${error.message}`);
  }
}

/** Returns the error of etcd's decoder, if a field of `goType` cannot hold the value. */
function typeMismatch(path: string, node: YamlNode, goType: string): ParseError | undefined {
  const actual = typeName(node);
  if (goType === "[]string" && node.kind === "list") {
    // Go leaves the item empty.
    const items = node.items.filter((item) => !isNull(item));
    return items.map((item) => typeMismatch(path, item, "string")).find(Boolean);
  }
  if (actual === goType) return undefined;
  const value = node.kind === "scalar" ? node.value : undefined;
  if (typeof value !== "number" || !/int|Duration/.test(goType))
    return fieldError(path, actual, goType);
  const fits = Number.isInteger(value) && (value >= 0 || !goType.startsWith("uint"));
  return fits ? undefined : fieldError(path, `number ${value}`, goType);
}

function goValue(node: YamlNode): unknown {
  return node.kind === "list" ? node.items.map((item) => yamlValue(item) ?? "") : yamlValue(node);
}

/** Returns the value as it would be written on the command line, if it can be. */
function flagText(flag: ServerFlag, node: YamlNode): string | undefined {
  if (node.kind === "scalar") return node.text;
  if (node.kind === "map")
    return flag.name.endsWith("-json") ? JSON.stringify(yamlValue(node)) : undefined;
  const texts = node.items.flatMap((item) => (item.kind === "scalar" ? [item.text] : []));
  const isList = flag.kind.goType === "[]string" || URL_LISTS.has(flag.name);
  return isList && texts.length === node.items.length ? texts.join(",") : undefined;
}

function applyText(flag: ServerFlag, value: string, values: FlagValues): void {
  if (flag.name === "v2-deprecation" || flag.name === "discovery-fallback") {
    // Any value is accepted, as in etcd.
    values.set(flag.name, flag.name === "v2-deprecation" ? value.split(",") : value);
  } else if (flag.name === "initial-cluster-state") {
    // Validated with the rest of the configuration. An empty value means "new".
    values.set(flag.name, value === "" ? "new" : value);
  } else if (value === "" && URL_LISTS.has(flag.name)) {
    values.set(flag.name, flag.defaultValue);
  } else {
    try {
      values.parse(flag, value);
    } catch (error) {
      if (!(error instanceof ParseError) || !URL_LISTS.has(flag.name)) throw error;
      throw new FileUrlError(`unexpected error setting up ${flag.name}: ${error.message}`);
    }
  }
}

function typeName(node: YamlNode): string {
  if (node.kind !== "scalar") return node.kind === "list" ? "array" : "object";
  return typeof node.value === "boolean" ? "bool" : typeof node.value;
}

function fieldError(path: string, what: string, goType: string): ParseError {
  const root = DECODED_AS_STRINGS.has(path.split(".", 1)[0]!) ? "configJSON" : "Config";
  return decodeError(
    `cannot unmarshal ${what} into Go struct field configYAML.${root}.${path} of type ${goType}`,
  );
}

function decodeError(what: string): ParseError {
  return new ParseError(`error unmarshaling JSON: while decoding JSON: json: ${what}`);
}
