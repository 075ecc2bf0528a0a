// Replicated cluster membership: the members and their URLs, permanently removed IDs, and the
// cluster version. The database buckets that store them are written atomically with the entry that
// changes them, so after a restart they match the applied index and raft's configuration can be
// rebuilt from them.

import { isUtf8 } from "node:buffer";
import { InvariantError } from "../base/assert.ts";
import { byteText } from "../base/byte-text.ts";
import { goJson } from "../base/go-strings.ts";
import { KeyedMap, KeyedSet } from "../base/keyed-map.ts";
import { Bucket, ClusterKey, MEMBER_REMOVED } from "../storage/schema.ts";
import { Errors } from "../wire/errors.ts";
import { type ConfChange, ConfChangeType } from "../wire/generated/messages/raft.ts";
import { Code, RpcError } from "../wire/status.ts";
import type { RecordStore } from "./mvcc/record-store.ts";

/**
 * The error for a malformed membership change. No member should propose such a change, because it
 * would crash etcd members.
 */
const MalformedChange = new RpcError(Code.Unknown, "membership: malformed configuration change");

type MemberStore = Pick<RecordStore, "get" | "put" | "delete" | "forEach">;

const encoder = new TextEncoder();

/**
 * The context of a removal that auto-join has proposed, which is called an eviction. etcd ignores
 * the context of a removal.
 */
export const EVICTION_CONTEXT: Uint8Array = encoder.encode("evicted");
/**
 * Starts an evicted ID's value in the bucket of removed IDs. The member's peer URLs follow. etcd
 * never reads these values.
 */
const EVICTED_PREFIX = "evicted ";

/** Raft's configuration after a change. */
export interface ConfState {
  readonly voters: readonly bigint[];
  readonly learners: readonly bigint[];
  readonly votersOutgoing: readonly bigint[];
  readonly learnersNext: readonly bigint[];
  readonly autoLeave: boolean;
}

/** The part of raft's ConfState that is derived from the membership. */
interface VotersAndLearners {
  readonly voters: bigint[];
  readonly learners: bigint[];
}

interface DowngradeInfo {
  readonly enabled: boolean;
  readonly targetVersion: string;
}

/** A difference between the membership in the database and the membership according to the log. */
interface MemberCorrection {
  readonly id: bigint;
  /** Describes the discrepancy, as a phrase that follows the member's ID. */
  readonly description: string;
  /** The correct record, or undefined if the member should not exist. */
  readonly expected: MemberRecord | undefined;
}

export class Members {
  /** For example "3.7.0". Undefined until the cluster has decided on a version. */
  clusterVersion: string | undefined;
  downgrade: DowngradeInfo = { enabled: false, targetVersion: "" };

  readonly #records: MemberStore;
  readonly #maxLearners: number;
  readonly #serverVersion: string;
  readonly #members = new KeyedMap<bigint, MemberRecord>();
  readonly #removed = new KeyedSet<bigint>();
  /** The peer URLs of the removed IDs for which `isEvicted` is true. */
  readonly #evicted = new KeyedMap<bigint, string>();

  constructor(
    records: MemberStore,
    options: { readonly maxLearners: number; readonly serverVersion: string },
  ) {
    this.#records = records;
    this.#maxLearners = options.maxLearners;
    this.#serverVersion = options.serverVersion;
  }

  restore(): void {
    this.#records.forEach(Bucket.members, (_, value) => {
      const { isPromote: _isPromote, ...member } = decodeMember(value);
      this.#members.set(member.id, member);
    });
    this.#records.forEach(Bucket.membersRemoved, (key, value) => {
      const id = BigInt(`0x${byteText(key)}`);
      const text = byteText(value);
      this.#removed.add(id);
      if (text.startsWith(EVICTED_PREFIX)) this.#evicted.set(id, text.slice(EVICTED_PREFIX.length));
    });
    const version = this.#records.get(Bucket.cluster, ClusterKey.clusterVersion);
    if (version !== undefined) this.#checkAndSetVersion(byteText(version));
    const downgrade = this.#records.get(Bucket.cluster, ClusterKey.downgrade);
    if (downgrade !== undefined) this.downgrade = decodeDowngrade(downgrade);
  }

  clear(): void {
    this.#members.clear();
    this.#removed.clear();
    this.#evicted.clear();
    this.clusterVersion = undefined;
    this.downgrade = { enabled: false, targetVersion: "" };
  }

  /**
   * True if the cluster comes from etcd 3.4 or 3.5. Its clients may be of the same age, so they get
   * the responses of 3.5 where they depend on them (docs/COMPATIBILITY.md). Apply must ignore this.
   */
  get hasOldClients(): boolean {
    return this.clusterVersion === "3.5.0" || this.clusterVersion === "3.4.0";
  }

  find(id: bigint): MemberRecord | undefined {
    return this.#members.get(id);
  }

  isRemoved(id: bigint): boolean {
    return this.#removed.has(id);
  }

  /**
   * Reports whether auto-join has removed this ID, and no operator has removed a member with the
   * same peer URLs since. Only then may the member's host join again by itself.
   */
  isEvicted(id: bigint): boolean {
    return this.#evicted.has(id);
  }

  /** Returns the members sorted by ID. */
  all(): MemberRecord[] {
    return [...this.#members.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  removed(): bigint[] {
    return [...this.#removed].sort((a, b) => (a < b ? -1 : 1));
  }

  confState(): VotersAndLearners {
    const voters: bigint[] = [];
    const learners: bigint[] = [];
    for (const { id, isLearner } of this.all()) (isLearner ? learners : voters).push(id);
    return { voters, learners };
  }

  /**
   * Returns the error for an invalid change, or null if there is none. It must not throw, because
   * all members have to reach the same result even for a change that should never have been
   * proposed.
   */
  validate(change: ConfChange): RpcError | null {
    const { nodeId } = change;
    if (this.#removed.has(nodeId)) return Errors.MemberNotFound;
    switch (change.type) {
      case ConfChangeType.ConfChangeAddNode:
      case ConfChangeType.ConfChangeAddLearnerNode: {
        const context = decodeChangeContext(change);
        if (context === undefined) return MalformedChange;
        if (context.isPromote) return this.#validatePromotion(nodeId);
        const asLearner = change.type === ConfChangeType.ConfChangeAddLearnerNode;
        return this.#validateAddition(context, asLearner && context.isLearner);
      }
      case ConfChangeType.ConfChangeRemoveNode:
        if (!this.#members.has(nodeId)) return Errors.MemberNotFound;
        return this.isLastVoter(nodeId) ? Errors.MemberNotEnoughStarted : null;
      case ConfChangeType.ConfChangeUpdateNode: {
        if (!this.#members.has(nodeId)) return Errors.MemberNotFound;
        const context = decodeChangeContext(change);
        if (context === undefined) return MalformedChange;
        return this.#isUrlUsed(context.peerUrls, nodeId) ? Errors.PeerURLExist : null;
      }
      default:
        return MalformedChange;
    }
  }

  /** Reports whether the cluster would have no voter left without this member. */
  isLastVoter(id: bigint): boolean {
    const { voters } = this.confState();
    return voters.length === 1 && voters[0] === id;
  }

  /** Applies a change that `validate` has accepted. */
  apply(change: ConfChange): void {
    const { nodeId } = change;
    if (change.type === ConfChangeType.ConfChangeRemoveNode) {
      const urls = this.#members.get(nodeId)?.peerUrls.toSorted().join() ?? "";
      this.#remove(nodeId);
      if (Buffer.compare(change.context, EVICTION_CONTEXT) === 0) this.#markEvicted(nodeId, urls);
      else this.#forgetEvictionsAt(urls);
      return;
    }
    const { isPromote, ...proposed } = decodeChangeContext(change)!;
    const existing = this.#members.get(nodeId);
    if (isPromote) existing!.isLearner = false;
    else if (change.type === ConfChangeType.ConfChangeUpdateNode)
      existing!.peerUrls = proposed.peerUrls;
    this.#save(existing ?? proposed);
  }

  /** Sets a member's published name and client URLs. Returns false if the ID was never a member. */
  setAttributes(id: bigint, name: string, clientUrls: readonly string[]): boolean {
    const member = this.#members.get(id);
    if (member === undefined) return this.#removed.has(id);
    member.name = name;
    member.clientUrls = clientUrls;
    this.#save(member);
    return true;
  }

  /**
   * Returns the differences between this membership and `logged`, which was rebuilt from the log.
   */
  findCorrections(logged: Members): MemberCorrection[] {
    const found: MemberCorrection[] = [];
    for (const { id, name, isLearner, peerUrls, clientUrls } of this.all()) {
      const loggedMember = logged.find(id);
      const hasPublished = isPublished(loggedMember);
      const add = (description: string): void => {
        const attributes = hasPublished || name === "" ? {} : { name, clientUrls };
        found.push({
          id,
          description,
          expected: loggedMember && { ...loggedMember, ...attributes },
        });
      };
      if (loggedMember === undefined) add("was removed from the cluster");
      else if (isLearner !== loggedMember.isLearner)
        add(`is a ${loggedMember.isLearner ? "learner" : "voter"}`);
      else if (peerUrls.join() !== loggedMember.peerUrls.join())
        add(`has the URLs ${loggedMember.peerUrls}`);
      else if (name === "" && loggedMember.name !== "") add(`has the name ${loggedMember.name}`);
      else if (hasPublished && clientUrls.join() !== loggedMember.clientUrls.join())
        add(`has the client URLs ${loggedMember.clientUrls}`);
    }
    for (const expected of logged.all()) {
      if (this.#members.has(expected.id) || this.#removed.has(expected.id)) continue;
      found.push({ id: expected.id, description: "is missing", expected });
    }
    return found;
  }

  correct(corrections: readonly MemberCorrection[]): void {
    for (const { id, expected } of corrections) {
      if (expected === undefined) this.#remove(id);
      else this.#save(expected);
    }
  }

  /** Reports whether a cluster of this version is too new for this member. */
  isVersionTooNew(clusterVersion: string): boolean {
    return compareMajorMinor(this.#serverVersion, clusterVersion) < 0;
  }

  setClusterVersion(version: string): void {
    this.#checkAndSetVersion(version);
    this.#records.put(Bucket.cluster, ClusterKey.clusterVersion, encoder.encode(version));
  }

  setDowngrade(downgrade: DowngradeInfo): void {
    this.downgrade = downgrade;
    this.#records.put(Bucket.cluster, ClusterKey.downgrade, encodeDowngrade(downgrade));
  }

  #remove(id: bigint): void {
    this.#members.delete(id);
    this.#removed.add(id);
    const key = encoder.encode(idText(id));
    this.#records.delete(Bucket.members, key);
    this.#records.put(Bucket.membersRemoved, key, MEMBER_REMOVED);
  }

  #markEvicted(id: bigint, urls: string): void {
    this.#evicted.set(id, urls);
    const value = encoder.encode(EVICTED_PREFIX + urls);
    this.#records.put(Bucket.membersRemoved, encoder.encode(idText(id)), value);
  }

  #forgetEvictionsAt(urls: string): void {
    for (const [id, evictedUrls] of this.#evicted) {
      if (evictedUrls !== urls) continue;
      this.#evicted.delete(id);
      this.#records.put(Bucket.membersRemoved, encoder.encode(idText(id)), MEMBER_REMOVED);
    }
  }

  #save(member: MemberRecord): void {
    this.#members.set(member.id, member);
    this.#records.put(Bucket.members, encoder.encode(idText(member.id)), encodeMember(member));
  }

  #checkAndSetVersion(version: string): void {
    if (this.isVersionTooNew(version)) {
      throw new InvariantError(
        "invalid downgrade; server version is lower than determined cluster version " +
          `(server ${this.#serverVersion}, cluster ${version})`,
      );
    }
    this.clusterVersion = version;
  }

  #validatePromotion(id: bigint): RpcError | null {
    const member = this.#members.get(id);
    if (member === undefined) return Errors.MemberNotFound;
    return member.isLearner ? null : Errors.MemberNotLearner;
  }

  #validateAddition(added: MemberRecord, isLearner: boolean): RpcError | null {
    if (this.#members.has(added.id)) return Errors.MemberExist;
    if (this.#isUrlUsed(added.peerUrls, added.id)) return Errors.PeerURLExist;
    if (!isLearner) return null;
    const { learners } = this.confState();
    return learners.length >= this.#maxLearners ? Errors.TooManyLearners : null;
  }

  #isUrlUsed(urls: readonly string[], excludedId: bigint): boolean {
    const wanted = new KeyedSet(urls);
    for (const member of this.#members.values()) {
      if (member.id === excludedId) continue;
      if (member.peerUrls.some((url) => wanted.has(url))) return true;
    }
    return false;
  }
}

/** Encodes the value of meta/confState: JSON in which IDs are bare 64-bit numbers. */
export function encodeConfState(state: ConfState): Uint8Array {
  const parts: string[] = [];
  const add = (name: string, ids: readonly bigint[]): void => {
    if (ids.length > 0) parts.push(`"${name}":[${ids.join(",")}]`);
  };
  add("voters", state.voters);
  add("learners", state.learners);
  add("voters_outgoing", state.votersOutgoing);
  add("learners_next", state.learnersNext);
  parts.push(`"auto_leave":${state.autoLeave}`);
  return encoder.encode(`{${parts.join(",")}}`);
}

/** Compares two versions by major and minor number only. */
export function compareMajorMinor(a: string, b: string): number {
  const [aMajor = 0, aMinor = 0] = a.split(".").map(Number);
  const [bMajor = 0, bMinor = 0] = b.split(".").map(Number);
  return aMajor - bMajor || aMinor - bMinor;
}

/** Reports whether `text` is a semantic version such as "3.7.0". */
export function isVersion(text: string): boolean {
  return /^\d{1,9}\.\d{1,9}\.\d{1,9}(?:[-+].*)?$/.test(text);
}

/** Decodes a change's context. Returns undefined if it is malformed or describes another member. */
function decodeChangeContext(change: ConfChange): MemberChange | undefined {
  try {
    const context = decodeMember(change.context);
    return context.id === change.nodeId && context.id !== 0n ? context : undefined;
  } catch {
    return undefined;
  }
}

function encodeDowngrade({ enabled, targetVersion }: DowngradeInfo): Uint8Array {
  return encoder.encode(`{"target-version":${goJson(targetVersion)},"enabled":${enabled}}`);
}

function decodeDowngrade(bytes: Uint8Array): DowngradeInfo {
  const parsed = JSON.parse(byteText(bytes)) as {
    readonly "target-version"?: string;
    readonly enabled?: boolean;
  };
  return { enabled: parsed.enabled === true, targetVersion: parsed["target-version"] ?? "" };
}

// etcd's JSON encoding of a member, used in the log and in the members bucket:
//
//   {"id":13195394291058371180,"peerURLs":["http://…"],"isLearner":true,"name":"m1",
//    "clientURLs":["http://…"]}
//
// IDs use all 64 bits, which JSON.parse would round, so they are converted as text. As in Go, empty
// optional fields are omitted, HTML characters are escaped, and keys are matched
// case-insensitively.

export interface MemberRecord {
  readonly id: bigint;
  peerUrls: readonly string[];
  isLearner: boolean;
  name: string;
  clientUrls: readonly string[];
}

/** The decoded `context` field of a ConfChange. */
interface MemberChange extends MemberRecord {
  readonly isPromote: boolean;
}

/** Matches an "id" key followed by an unquoted number. */
const ID_NUMBER = /"(id)"(\s*:\s*)(\d+)/gi;

export function encodeMember(member: MemberRecord): Uint8Array {
  const parts = [`"id":${member.id}`, `"peerURLs":${goJson(member.peerUrls)}`];
  if (member.isLearner) parts.push('"isLearner":true');
  if (member.name !== "") parts.push(`"name":${goJson(member.name)}`);
  if (member.clientUrls.length > 0) parts.push(`"clientURLs":${goJson(member.clientUrls)}`);
  return encoder.encode(`{${parts.join(",")}}`);
}

/** @throws SyntaxError if the bytes are not a JSON-encoded member */
export function decodeMember(bytes: Uint8Array): MemberChange {
  return decodeMemberValue(parseWithIds(bytes));
}

/** Parses JSON, returning each "id" as a string. @throws SyntaxError if the bytes are not JSON */
export function parseWithIds(bytes: Uint8Array): unknown {
  if (!isUtf8(bytes)) throw new SyntaxError("invalid UTF-8");
  return JSON.parse(byteText(bytes).replace(ID_NUMBER, '"$1"$2"$3"'));
}

/** Decodes a result of `parseWithIds`. @throws SyntaxError if it is not a member */
export function decodeMemberValue(parsed: unknown): MemberChange {
  if (typeof parsed !== "object" || parsed === null) throw new SyntaxError("not an object");
  const fields = new KeyedMap<string, unknown>();
  for (const [key, value] of Object.entries(parsed)) fields.set(key.toLowerCase(), value);
  return {
    id: BigInt(stringOf(fields.get("id") ?? "0")),
    peerUrls: stringsOf(fields.get("peerurls")),
    isLearner: fields.get("islearner") === true,
    name: stringOf(fields.get("name") ?? ""),
    clientUrls: stringsOf(fields.get("clienturls")),
    isPromote: fields.get("ispromote") === true,
  };
}

/** Encodes the context of the change that promotes a learner. */
export function encodePromotion(id: bigint): Uint8Array {
  return encoder.encode(`{"id":${id},"peerURLs":null,"isPromote":true}`);
}

/** Reports whether a member has started, because each publishes its client URLs when it does. */
export function isPublished(member: MemberRecord | undefined): boolean {
  return member !== undefined && member.clientUrls.length > 0;
}

/** Formats a member ID in hex, as in bucket keys and log messages. */
export function idText(id: bigint): string {
  return id.toString(16);
}

function stringOf(value: unknown): string {
  if (typeof value !== "string") throw new SyntaxError("expected a string");
  return value;
}

function stringsOf(value: unknown): readonly string[] {
  if (value === undefined || value === null) return [];
  if (!Array.isArray(value)) throw new SyntaxError("expected an array of strings");
  return value.map(stringOf);
}
