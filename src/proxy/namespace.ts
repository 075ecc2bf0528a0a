// Implements --namespace: confines clients to a key prefix by adding it to requests and stripping
// it from responses.

import { CONTROL_PREFIX, isUnselectedControlKey } from "../base/control-prefix.ts";
import { isUnbounded, prefixEnd } from "../client/rpc/key-range.ts";
import { METHODS, Paths } from "../wire/generated/services.ts";
import type { MessageDescriptor } from "../wire/protobuf/descriptor.ts";
import { decodeMessage, encodeMessage } from "../wire/protobuf/message-codec.ts";
import { Code, RpcError } from "../wire/status.ts";

/** Rewrites a method's requests and responses. */
export interface Translation {
  readonly request: (bytes: Uint8Array) => Uint8Array;
  response(bytes: Uint8Array): Uint8Array;
}

const LOCK_METHODS: readonly string[] = [Paths.Lock, Paths.Election].flatMap(Object.values<string>);

/** The methods whose messages contain keys. The name of a lock or election is also a key. */
const METHODS_WITH_KEYS: ReadonlySet<string> = new Set([
  ...Object.values(Paths.KV),
  ...LOCK_METHODS,
  Paths.Watch.Watch,
  Paths.Lease.LeaseTimeToLive,
]);

/**
 * etcd's other services, which are forwarded unchanged, except for Maintenance.Snapshot. This is an
 * allowlist, so that any new service is rejected by default.
 */
const PASS_THROUGH: ReadonlySet<string> = new Set(
  [Paths.Health, Paths.Lease, Paths.Cluster, Paths.Maintenance, Paths.Auth].flatMap((service) =>
    Object.values<string>(service),
  ),
);

/**
 * etcd's proxy forwards these methods without the prefix. Doing the same would let clients read and
 * delete keys outside the namespace. Adding the prefix would grant a lock that a client of etcd's
 * proxy holds, and only the operator knows whether there is such a proxy.
 */
const LOCKS_DISABLED = new RpcError(
  Code.FailedPrecondition,
  "a proxy with --namespace rejects the Lock and Election services, because etcd's proxy could " +
    "grant the same lock under another key; once no etcd proxy serves this namespace, start the " +
    "proxy with --namespace-locks",
);

/** Returns the error for a method that the proxy must not forward, else undefined. */
export function namespaceError(
  path: string,
  { namespace, hasNamespaceLocks }: { namespace: string; hasNamespaceLocks: boolean },
): RpcError | undefined {
  if (namespace === "") return undefined;
  if (!hasNamespaceLocks && LOCK_METHODS.includes(path)) return LOCKS_DISABLED;
  if (METHODS_WITH_KEYS.has(path)) return undefined;
  const text = `${path} covers all keys, so a proxy with --namespace rejects it; connect to a member directly`;
  if (path === Paths.Maintenance.Snapshot) return new RpcError(Code.PermissionDenied, text);
  // A method that is not on the allowlist is one of Quorate's extensions. It is rejected with
  // `Unimplemented`, because Quorate's tools then assume that the server is etcd and use its API.
  return PASS_THROUGH.has(path) ? undefined : new RpcError(Code.Unimplemented, text);
}

const identity = (bytes: Uint8Array): Uint8Array => bytes;
const UNCHANGED: Translation = { request: identity, response: identity };

/** Returns the translation for the method `path` under `prefix`. */
export function translationOf(path: string, prefix: string): Translation {
  if (prefix === "" || !METHODS_WITH_KEYS.has(path)) return UNCHANGED;
  const prefixBytes = Buffer.from(prefix);
  const { request, response, effect } = METHODS.get(path)!;
  return {
    request: rewriter(request, (message) => {
      addPrefix(message, prefixBytes, path === Paths.Watch.Watch);
      if (effect === "write") visit(message, (keyed) => checkControlKeys(keyed, prefixBytes));
    }),
    response: rewriter(response, (keyed) => removePrefix(keyed, prefixBytes)),
  };
}

/** Returns a function that strips the prefix from a decoded response, in place. */
export function prefixStripper(prefix: string): (response: object) => void {
  const prefixBytes = Buffer.from(prefix);
  return prefix === "" ? () => {} : (response) => removePrefix(response, prefixBytes);
}

function rewriter(
  descriptor: MessageDescriptor,
  change: (message: object) => void,
): (bytes: Uint8Array) => Uint8Array {
  return (bytes) => {
    const message = decodeMessage(descriptor, bytes) as object;
    change(message);
    return encodeMessage(descriptor, message);
  };
}

interface Keyed {
  /** The name of a lock or election. */
  name?: Uint8Array;
  key?: Uint8Array;
  rangeEnd?: Uint8Array;
  /** Present in a put and in a delete. */
  prevKv?: unknown;
}

/** Visits the message and all nested messages. */
function visit(value: unknown, change: (message: Keyed) => void): void {
  if (typeof value !== "object" || value === null || value instanceof Uint8Array) return;
  if (!Array.isArray(value)) change(value as Keyed);
  for (const part of Object.values(value)) visit(part, change);
}

/**
 * Adds the prefix to every key, range end and name in `message`. As in etcd, a range end of "\0"
 * (no upper bound) becomes the end of the prefix. Only a watch may have an empty key.
 */
function addPrefix(message: object, prefix: Uint8Array, isWatch: boolean): void {
  visit(message, (keyed) => {
    if (keyed.name instanceof Uint8Array) keyed.name = Buffer.concat([prefix, keyed.name]);
    if (!(keyed.key instanceof Uint8Array) || (!isWatch && isEmptyRange(keyed))) return;
    keyed.key = Buffer.concat([prefix, keyed.key]);
    const end = keyed.rangeEnd;
    if (end === undefined || end.length === 0) return;
    keyed.rangeEnd = isUnbounded(end) ? prefixEnd(prefix) : Buffer.concat([prefix, end]);
  });
}

const FIRST_CONTROL_KEY = Buffer.from(CONTROL_PREFIX);

const CONTROL_KEY_DENIED = new RpcError(
  Code.PermissionDenied,
  `the proxy's --namespace turns this into a change of the cluster's settings under "${CONTROL_PREFIX}"`,
);

/**
 * A namespace such as "q" contains the control keys, which its clients must not change.
 * @throws RpcError
 */
function checkControlKeys({ name, key, rangeEnd, prevKv }: Keyed, prefix: Uint8Array): void {
  const first = name ?? key;
  if (!(first instanceof Uint8Array)) return;
  const deletesAcross =
    prevKv !== undefined &&
    rangeEnd !== undefined &&
    FIRST_CONTROL_KEY.compare(first) > 0 &&
    FIRST_CONTROL_KEY.compare(rangeEnd) < 0;
  // The keys of a lock or election are under its name and a slash.
  const written = name === undefined ? first : Buffer.concat([name, Buffer.from("/")]);
  if (deletesAcross || isUnselectedControlKey(written, prefix)) throw CONTROL_KEY_DENIED;
}

/**
 * Reports whether a request has neither a key nor a range end. It must stay empty so that the
 * member rejects it, because adding the prefix would make it valid.
 */
function isEmptyRange({ key, rangeEnd }: Keyed): boolean {
  return key!.length === 0 && (rangeEnd?.length ?? 0) === 0;
}

function removePrefix(message: object, prefix: Uint8Array): void {
  visit(message, (keyed) => {
    if (keyed.name instanceof Uint8Array) keyed.name = keyed.name.subarray(prefix.length);
    if (keyed.key instanceof Uint8Array) keyed.key = keyed.key.subarray(prefix.length);
    // A lease may also have keys outside the namespace.
    const lease = keyed as { keys?: Uint8Array[] };
    lease.keys &&= lease.keys
      .filter((key) => Buffer.compare(key.subarray(0, prefix.length), prefix) === 0)
      .map((key) => key.subarray(prefix.length));
  });
}
