// Encodes the membership as a dump of etcd's deprecated v2 store. etcd up to 3.6 loads this dump at
// startup, and etcd up to 3.7 writes one to each `.snap` file. A dump is one JSON object:
//
//   Root           the tree: /0/members/<id>/{raftAttributes,attributes}, /0/removed_members/<id>,
//                  /0/version; /1 is empty. Leaves have a Value, directories Children.
//   WatcherHub     the event history, in a ring buffer of 1000 slots
//   CurrentIndex   the number of events; a node's CreatedIndex is the event that created it
//   Stats, CurrentVersion

import { byteText } from "../../base/byte-text.ts";
import { goJson } from "../../base/go-strings.ts";

/** The membership that a dump contains. */
export interface V2Membership {
  readonly members: readonly {
    readonly id: bigint;
    readonly peerUrls: readonly string[];
    readonly isLearner: boolean;
    readonly name: string;
    /** Empty until the member has started for the first time. */
    readonly clientUrls: readonly string[];
  }[];
  readonly removed: readonly bigint[];
  /** For example "3.7.0"; undefined until the leader has decided it. */
  readonly version: string | undefined;
}

const GO_ZERO_TIME = "0001-01-01T00:00:00Z";
/** @fixed Part of etcd's snapshot format. */
const HISTORY_CAPACITY = 1000;
const STATS = [
  "getsSuccess",
  "getsFail",
  "setsSuccess",
  "setsFail",
  "deleteSuccess",
  "deleteFail",
  "updateSuccess",
  "updateFail",
  "createSuccess",
  "createFail",
  "compareAndSwapSuccess",
  "compareAndSwapFail",
  "compareAndDeleteSuccess",
  "compareAndDeleteFail",
  "expireCount",
  "watchers",
];

interface Node {
  readonly path: string;
  readonly index: number;
  readonly value: string;
  /** Undefined for a leaf. */
  readonly children: Map<string, Node> | undefined;
}

export function encodeV2Store(membership: V2Membership): Uint8Array {
  const store = new V2Store();
  for (const member of membership.members) {
    const path = `/0/members/${member.id.toString(16)}`;
    const { peerUrls, name, clientUrls } = member;
    const learner = member.isLearner ? ',"isLearner":true' : "";
    store.change("create", `${path}/raftAttributes`, `{"peerURLs":${goJson(peerUrls)}${learner}}`);
    if (clientUrls.length === 0) continue;
    const nameField = name === "" ? "" : `"name":${goJson(name)},`;
    store.change("set", `${path}/attributes`, `{${nameField}"clientURLs":${goJson(clientUrls)}}`);
  }
  for (const id of membership.removed) {
    store.change("create", `/0/removed_members/${id.toString(16)}`, "");
  }
  if (membership.version !== undefined) store.change("set", "/0/version", membership.version);
  return new TextEncoder().encode(store.dump());
}

/** The fields that we read from a dumped node. */
interface DumpedNode {
  readonly Path?: string;
  readonly Value?: string;
  readonly Children?: Readonly<Record<string, DumpedNode>> | null;
}

/** @throws SyntaxError if the bytes are not a valid dump */
export function decodeV2Store(bytes: Uint8Array): V2Membership {
  const dump = JSON.parse(byteText(bytes)) as { readonly Root?: DumpedNode };
  const childrenOf = (node: DumpedNode | undefined, name: string): Record<string, DumpedNode> => ({
    ...node?.Children?.[name]?.Children,
  });
  const top = childrenOf(dump.Root, "0");
  const members = Object.entries(childrenOf({ Children: top }, "members")).map(([id, node]) => {
    const fields = (name: string): Record<string, unknown> =>
      JSON.parse(node.Children?.[name]?.Value ?? "{}") as Record<string, unknown>;
    const { peerURLs, isLearner } = fields("raftAttributes");
    const { name, clientURLs } = fields("attributes");
    return {
      id: BigInt(`0x${id}`),
      peerUrls: (peerURLs ?? []) as string[],
      isLearner: isLearner === true,
      name: (name ?? "") as string,
      clientUrls: (clientURLs ?? []) as string[],
    };
  });
  const removed = Object.keys(childrenOf({ Children: top }, "removed_members"));
  return {
    members,
    removed: removed.map((id) => BigInt(`0x${id}`)),
    version: top["version"]?.Value,
  };
}

/** Returns the paths of all leaves in a dump, or none if the bytes are not a dump. */
export function listV2Keys(bytes: Uint8Array): string[] {
  const leavesOf = ({ Path = "", Children }: DumpedNode): string[] =>
    Children ? Object.values(Children).flatMap(leavesOf) : [Path];
  try {
    const { Root } = JSON.parse(byteText(bytes)) as { readonly Root?: DumpedNode };
    return Root === undefined ? [] : leavesOf(Root);
  } catch (error) {
    if (error instanceof SyntaxError) return [];
    throw error;
  }
}

class V2Store {
  readonly #root: Node = directory("/", 0);
  readonly #events: string[] = [];
  #index = 0;

  constructor() {
    for (const name of ["0", "1"]) this.#root.children!.set(name, directory(`/${name}`, 0));
  }

  change(action: "create" | "set", path: string, value: string): void {
    const index = ++this.#index;
    const names = path.slice(1).split("/");
    const last = names.pop()!;
    let parent = this.#root;
    let dirPath = "";
    for (const name of names) {
      dirPath += `/${name}`;
      let next = parent.children!.get(name);
      if (next === undefined) {
        next = directory(dirPath, index);
        parent.children!.set(name, next);
      }
      parent = next;
    }
    parent.children!.set(last, { path, index, value, children: undefined });
    const node = `{"key":${goJson(path)},"value":${goJson(value)}`;
    const indexes = `"modifiedIndex":${index},"createdIndex":${index}}`;
    this.#events.push(`{"action":"${action}","node":${node},${indexes}}`);
  }

  dump(): string {
    const count = this.#index;
    // The history is a ring buffer, so new events overwrite the oldest.
    const slots = new Array<string>(HISTORY_CAPACITY).fill("null");
    this.#events.forEach((event, at) => {
      slots[at % HISTORY_CAPACITY] = event;
    });
    const size = Math.min(count, HISTORY_CAPACITY);
    const back = count % HISTORY_CAPACITY;
    const front = size < HISTORY_CAPACITY ? 0 : back;
    const queue =
      `{"Events":[${slots.join()}],"Size":${size},"Front":${front},"Back":${back},` +
      `"Capacity":${HISTORY_CAPACITY}}`;
    const start = Math.max(1, count - HISTORY_CAPACITY + 1);
    const history = `{"Queue":${queue},"StartIndex":${start},"LastIndex":${count}}`;
    const stats = STATS.map((name) => `"${name}":0`).join();
    return (
      `{"Root":${dumpNode(this.#root)},"WatcherHub":{"EventHistory":${history}},` +
      `"CurrentIndex":${count},"Stats":{${stats}},"CurrentVersion":2}`
    );
  }
}

function directory(path: string, index: number): Node {
  return { path, index, value: "", children: new Map() };
}

function dumpNode({ path, index, value, children }: Node): string {
  const head =
    `{"Path":${goJson(path)},"CreatedIndex":${index},"ModifiedIndex":${index},` +
    `"ExpireTime":"${GO_ZERO_TIME}","Value":${goJson(value)},"Children":`;
  if (children === undefined) return `${head}null}`;
  const names = [...children.keys()].sort();
  const parts = names.map((name) => `${goJson(name)}:${dumpNode(children.get(name)!)}`);
  return `${head}{${parts.join()}}}`;
}
