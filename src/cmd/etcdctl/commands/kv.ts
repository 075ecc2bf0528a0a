import { bytesOf } from "../../../base/byte-text.ts";
import { printable } from "../../../base/printable.ts";
import type { CommandBody } from "../../../cli/command.ts";
import type { FlagSet } from "../../../cli/flag-set.ts";
import { parseInt64, quote } from "../../../cli/go-text.ts";
import {
  keyAfter,
  NO_UPPER_BOUND,
  prefixEnd,
  SMALLEST_KEY,
} from "../../../client/rpc/key-range.ts";
import { Kv } from "../../../client/rpc/kv.ts";
import { newKeyValue } from "../../../wire/generated/messages/kv.ts";
import {
  type DeleteRangeRequestInit,
  DeleteRangeResponse_DESCRIPTOR,
  encodeDeleteRangeResponse,
  encodeRangeResponse,
  newRangeResponse,
  type PutRequestInit,
  type PutResponse,
  PutResponse_DESCRIPTOR,
  type RangeRequestInit,
  type RangeResponse,
  RangeResponse_DESCRIPTOR,
  SortOrder,
  SortTarget,
  sizeDeleteRangeResponse,
  sizeRangeResponse,
  writeDeleteRangeResponse,
  writeRangeResponse,
} from "../../../wire/generated/messages/rpc-kv.ts";
import type { OutputChunk } from "../../common/console.ts";
import { badArguments, Exit, ExitCode, onlyArgument, parseOrExit } from "../../common/exit.ts";
import {
  field,
  headerFields,
  jsonView,
  keyValueFields,
  keyValueLines,
  lazily,
  messageView,
  type Style,
  type View,
  writeLine,
} from "../../common/printers.ts";
import type { CtlDeps, CtlSession } from "../session/ctl-session.ts";
import { type DeleteListing, LIST_DELETED, LIST_RANGE, type RangeListing } from "./listings.ts";

const orders: Readonly<Record<string, SortOrder>> = {
  "": SortOrder.NONE,
  ASCEND: SortOrder.ASCEND,
  DESCEND: SortOrder.DESCEND,
};
const targets: Readonly<Record<string, SortTarget>> = {
  "": SortTarget.KEY,
  CREATE: SortTarget.CREATE,
  KEY: SortTarget.KEY,
  MODIFY: SortTarget.MOD,
  VALUE: SortTarget.VALUE,
  VERSION: SortTarget.VERSION,
};

interface KeyRange {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array | undefined;
}

/**
 * Returns the range [key, end) that the arguments, `--prefix` and `--from-key` select. @throws Exit
 */
function keyRange(args: readonly string[], range: { prefix: boolean; fromKey: boolean }): KeyRange {
  const key = bytesOf(args[0] ?? "");
  if (range.prefix && range.fromKey) {
    const text = "`--prefix` and `--from-key` cannot be set at the same time, choose one";
    throw badArguments(text);
  }
  if (!range.prefix && !range.fromKey) {
    return { key, rangeEnd: args[1] === undefined ? undefined : bytesOf(args[1]) };
  }
  if (args.length > 1) {
    throw badArguments(
      "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
    );
  }
  // An empty key means the smallest possible key.
  if (key.length === 0) return { key: SMALLEST_KEY, rangeEnd: NO_UPPER_BOUND };
  return { key, rangeEnd: range.prefix ? prefixEnd(key) : NO_UPPER_BOUND };
}

function parseConsistency(text: string): { serializable: boolean } {
  if (text === "l" || text === "s") return { serializable: text === "s" };
  throw new Exit(ExitCode.BadFeature, `unknown consistency flag ${quote(text)}`);
}

interface GetFlags {
  readonly countOnly: { readonly value: boolean };
  readonly printValueOnly: { readonly value: boolean };
  readonly stream: { readonly value: boolean };
  /** @throws Exit */
  readonly request: (args: readonly string[]) => RangeRequestInit;
}

/** Defines the flags of `get`, which `txn` also accepts. */
export function defineGetFlags(flags: FlagSet): GetFlags {
  const consistency = flags.string("consistency", "l", "linearizable (l) or serializable (s)");
  const order = flags.string("order", "", "sort order: ASCEND or DESCEND");
  const sortBy = flags.string("sort-by", "", "sort field: CREATE, KEY, MODIFY, VALUE or VERSION");
  const limit = flags.integer("limit", 0n, "maximum number of keys to return");
  const prefix = flags.boolean("prefix", false, "match all keys with the prefix <key>");
  const fromKey = flags.boolean("from-key", false, "match all keys greater than or equal to <key>");
  const rev = flags.integer("rev", 0n, "revision to read at");
  const keysOnly = flags.boolean("keys-only", false, "print keys without values");
  const countOnly = flags.boolean("count-only", false, "print only the number of keys");
  const printValueOnly = flags.boolean("print-value-only", false, "print values without keys");
  const minModRev = flags.integer("min-mod-rev", 0n, "minimum mod revision of returned keys");
  const maxModRev = flags.integer("max-mod-rev", 0n, "maximum mod revision of returned keys");
  const minCreateRev = flags.integer(
    "min-create-rev",
    0n,
    "minimum create revision of returned keys",
  );
  const maxCreateRev = flags.integer(
    "max-create-rev",
    0n,
    "maximum create revision of returned keys",
  );
  const stream = flags.boolean("stream", false, "stream the response in chunks");
  return {
    countOnly,
    printValueOnly,
    stream,
    request(args) {
      if (args.length === 0) {
        throw badArguments(
          "get command needs one argument as key and an optional argument as range_end",
        );
      }
      const range = keyRange(args, { prefix: prefix.value, fromKey: fromKey.value });
      if (keysOnly.value && countOnly.value) {
        throw badArguments(
          "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        );
      }
      const { serializable } = parseConsistency(consistency.value);
      return {
        ...range,
        serializable,
        limit: Number(limit.value),
        revision: Number(rev.value),
        ...parseSortFlags(order.value, sortBy.value),
        keysOnly: keysOnly.value,
        countOnly: countOnly.value,
        minModRevision: Number(minModRev.value),
        maxModRevision: Number(maxModRev.value),
        minCreateRevision: Number(minCreateRev.value),
        maxCreateRevision: Number(maxCreateRev.value),
      };
    },
  };
}

function parseSortFlags(
  order: string,
  sortBy: string,
): { sortOrder: SortOrder; sortTarget: SortTarget } {
  const sortOrder = orders[order.toUpperCase()];
  if (sortOrder === undefined) throw new Exit(ExitCode.BadFeature, `bad sort order ${order}`);
  const sortTarget = targets[sortBy.toUpperCase()];
  if (sortTarget === undefined) throw new Exit(ExitCode.BadFeature, `bad sort target ${sortBy}`);
  // The server returns keys in ascending order by default. Requesting that order would only make
  // the server sort them again.
  const isDefaultOrder = sortOrder === SortOrder.ASCEND && sortTarget === SortTarget.KEY;
  return { sortOrder: isDefaultOrder ? SortOrder.NONE : sortOrder, sortTarget };
}

export function rangeLines(response: RangeListing, style: Style): OutputChunk[] {
  return [keyValueLines(response.kvs, style)];
}

export function rangeFields(response: RangeListing, style: Style): OutputChunk {
  return [
    headerFields(response.header, style),
    keyValueFields(response.kvs, style),
    field("More", response.more),
    field("Count", response.count),
  ];
}

export function rangeView(response: RangeListing, options: { valueOnly?: boolean } = {}): View {
  const values = (style: Style): OutputChunk[] => [
    lazily(response.kvs, (out, kv) => writeLine(out, kv.value, style)),
  ];
  const { header, kvs, more, count } = response;
  return {
    json: jsonView(response, RangeResponse_DESCRIPTOR),
    // In protobuf, the concatenation of messages is the message with all their fields.
    protobuf: () => [
      encodeRangeResponse({ header }),
      lazily(kvs, (out, kv) => out.protobuf({ kvs: [kv] }, sizeRangeResponse, writeRangeResponse)),
      encodeRangeResponse({ more, count }),
    ],
    simple: options.valueOnly === true ? values : (style) => rangeLines(response, style),
    fields: (style) => [rangeFields(response, style)],
  };
}

export const getCommand: CommandBody<CtlSession> = {
  prepare(flags) {
    const get = defineGetFlags(flags);
    return async (session, args) => {
      const request = get.request(args);
      const engine = await session.client();
      const response = get.stream.value
        ? await new Kv(engine).rangeStreamed(request, session.callOptions)
        : await engine.unary(LIST_RANGE, request, session.callOptions);
      const { format } = session.style();
      if (get.countOnly.value && format !== "fields") {
        throw badArguments("--count-only is only for `--write-out=fields`");
      }
      if (get.printValueOnly.value && format !== "simple") {
        throw badArguments("print-value-only is only for `--write-out=simple`");
      }
      session.show(rangeView(response, { valueOnly: get.printValueOnly.value }));
    };
  },
};

/** Defines the flags of `put`. The returned function builds the request, or throws Exit. */
export function definePutFlags(
  flags: FlagSet,
): (readValue: () => Promise<Uint8Array>, args: readonly string[]) => Promise<PutRequestInit> {
  const lease = flags.string("lease", "0", "ID of the lease to attach, in hexadecimal");
  const prevKv = flags.boolean("prev-kv", false, "also print the previous key-value pair");
  const ignoreValue = flags.boolean("ignore-value", false, "keep the key's current value");
  const ignoreLease = flags.boolean("ignore-lease", false, "keep the key's current lease");
  return async (readValue, args) => {
    const key = args[0];
    if (key === undefined) throw tooFewArguments();
    if (ignoreValue.value && args.length > 1) {
      throw badArguments("put command needs only 1 argument when 'ignore-value' is set");
    }
    let value: Uint8Array | undefined;
    if (!ignoreValue.value) {
      value = args[1] === undefined ? await readValue() : bytesOf(args[1]);
      if (args[1] === undefined && value.length === 0) throw tooFewArguments();
    }
    return {
      key: bytesOf(key),
      value,
      lease: parseOrExit(
        () => parseInt64(lease.value, 16),
        (reason) => badArguments(`bad lease ID (${reason}), expecting ID in Hex`),
      ),
      prevKv: prevKv.value,
      ignoreValue: ignoreValue.value,
      ignoreLease: ignoreLease.value,
    };
  };
}

function tooFewArguments(): Error {
  return badArguments("put command needs 1 argument and input from stdin or 2 arguments");
}

export function putLines(response: PutResponse, style: Style): OutputChunk[] {
  const previous = response.prevKv;
  return ["OK\n", keyValueLines(previous === undefined ? [] : [previous], style)];
}

export function putFields(response: PutResponse, style: Style): OutputChunk {
  const previous = response.prevKv;
  return [
    headerFields(response.header, style),
    keyValueFields(previous === undefined ? [] : [previous], style, "Prev"),
  ];
}

function putView(response: PutResponse): View {
  return {
    ...messageView(response, PutResponse_DESCRIPTOR),
    simple: (style) => putLines(response, style),
    fields: (style) => [putFields(response, style)],
  };
}

export const putCommand: CommandBody<CtlSession> = {
  long: `Puts a key.

A <value> that starts with '-' is parsed as a flag. Put '--' before it to prevent that:

$ put <key> -- <value>
$ put -- <key> <value>

If <value> is omitted and --ignore-value is not set, the value is read from standard input:

$ cat file | put <key>`,
  prepare(flags) {
    const buildRequest = definePutFlags(flags);
    return async (session, args) => {
      const message = await buildRequest(() => session.console.readAll(), args);
      const kv = new Kv(await session.client());
      session.show(putView(await kv.put(message, session.callOptions)));
    };
  },
};

/** The delay before a range delete, during which the user can still abort. */
const ABORT_WINDOW_MS = 2000;

/** Defines the flags of `del`. The returned function builds the request, or throws Exit. */
export function defineDeleteFlags(
  flags: FlagSet,
): (deps: CtlDeps, args: readonly string[]) => Promise<DeleteRangeRequestInit> {
  const prefix = flags.boolean("prefix", false, "match all keys with the prefix <key>");
  const prevKv = flags.boolean("prev-kv", false, "also print the deleted key-value pairs");
  const fromKey = flags.boolean("from-key", false, "match all keys greater than or equal to <key>");
  const range = flags.boolean(
    "range",
    false,
    "skip the warning and the 2-second delay before deleting [key, range_end)",
  );
  return async (deps, args) => {
    if (args.length === 0 || args.length > 2) {
      throw badArguments(
        "del command needs one argument as key and an optional argument as range_end",
      );
    }
    const keys = keyRange(args, { prefix: prefix.value, fromKey: fromKey.value });
    if (args.length > 1 && !range.value) {
      deps.console.err(
        `Warning: Keys between ${quote(args[0]!)} and ${quote(args[1]!)} will be deleted. ` +
          "Please interrupt the command within next 2 seconds to cancel. " +
          "You can provide `--range` flag to avoid the delay.\n",
      );
      await deps.sleep(ABORT_WINDOW_MS);
    }
    return { ...keys, prevKv: prevKv.value };
  };
}

export function deleteLines(response: DeleteListing, style: Style): OutputChunk[] {
  return [`${response.deleted}\n`, keyValueLines(response.prevKvs, style)];
}

export function deleteFields(response: DeleteListing, style: Style): OutputChunk {
  const previous = keyValueFields(response.prevKvs, style, "Prev");
  const header = headerFields(response.header, style);
  return [header, field("Deleted", response.deleted), previous];
}

function deleteView(response: DeleteListing): View {
  const { header, deleted, prevKvs } = response;
  return {
    json: jsonView(response, DeleteRangeResponse_DESCRIPTOR),
    protobuf: () => [
      encodeDeleteRangeResponse({ header, deleted }),
      lazily(prevKvs, (out, kv) =>
        out.protobuf({ prevKvs: [kv] }, sizeDeleteRangeResponse, writeDeleteRangeResponse),
      ),
    ],
    simple: (style) => deleteLines(response, style),
    fields: (style) => [deleteFields(response, style)],
  };
}

export const delCommand: CommandBody<CtlSession> = {
  prepare(flags) {
    const buildRequest = defineDeleteFlags(flags);
    return async (session, args) => {
      const message = await buildRequest(session.deps, args);
      const engine = await session.client();
      session.show(deleteView(await engine.unary(LIST_DELETED, message, session.callOptions)));
    };
  },
};

export const compactionCommand: CommandBody<CtlSession> = {
  prepare(flags) {
    const physical = flags.boolean(
      "physical",
      false,
      "wait until the old revisions are removed from disk",
    );
    return async (session, args) => {
      const text = onlyArgument(args, "compaction command needs 1 argument");
      const revision = parseOrExit(
        () => Number(parseInt64(text)),
        (reason) => new Exit(ExitCode.Error, reason),
      );
      const kv = new Kv(await session.client());
      // No timeout with --physical, because removing the revisions from disk can take a long time.
      const options = physical.value ? {} : session.callOptions;
      await kv.compact({ revision, physical: physical.value }, options);
      session.print(`compacted revision ${revision}\n`);
    };
  },
};

// `etcdctl ls` lists one level of keys, like a directory. The keyspace is flat, so a directory is
// just a key prefix that ends with a slash. The command reads the keys in pages (Range requests
// with a limit). When a page ends inside a directory, the next page starts after that directory. A
// directory therefore costs at most one page, regardless of how many keys it contains.

const SLASH = 0x2f;
/**
 * The page size while skipping large directories. It is small because only the first key of each
 * directory is used.
 */
const MIN_PAGE_KEYS = 16;
/** While few keys are being skipped, the page size doubles up to this limit. */
const MAX_PAGE_KEYS = 4096;
/**
 * Skipping at least this many keys resets the page size to MIN_PAGE_KEYS, because reading so many
 * keys takes longer than sending another request.
 */
const LARGE_SKIP_KEYS = 256;

type ReadRange = (range: {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array | undefined;
  readonly limit: number;
}) => Promise<RangeResponse>;

/**
 * Returns the direct children of `prefix`. Directories are returned as keys that end in a slash.
 */
async function list(read: ReadRange, prefix: string): Promise<RangeResponse> {
  const listing = newRangeResponse();
  const range = keyRange([prefix], { prefix: true, fromKey: false });
  let { key } = range;
  let limit = MIN_PAGE_KEYS;
  /**
   * The number of keys that follow the most recently read page, including any that will be skipped.
   */
  let remaining = 0;
  for (;;) {
    const page = await read({ key, rangeEnd: range.rangeEnd, limit });
    for (const kv of page.kvs) {
      const directory = directoryOf(kv.key, bytesOf(prefix).length);
      if (directory === undefined) listing.kvs.push(kv);
      else if (!isSame(listing.kvs.at(-1)?.key, directory)) {
        listing.kvs.push({ ...newKeyValue(), key: directory });
      }
    }
    const last = listing.kvs.at(-1);
    if (!page.more || last === undefined) {
      listing.header = page.header;
      listing.count = listing.kvs.length;
      return listing;
    }
    // A real key has version 1 or higher. The directory entries created above have version 0.
    const isDirectory = last.version === 0;
    key = isDirectory ? prefixEnd(last.key) : keyAfter(last.key);
    const hasSkippedMany = remaining - page.count >= LARGE_SKIP_KEYS;
    limit = hasSkippedMany ? MIN_PAGE_KEYS : Math.min(MAX_PAGE_KEYS, 2 * limit);
    remaining = page.count - page.kvs.length;
  }
}

/**
 * Returns the key up to and including the first slash after the prefix, or undefined if there is
 * none.
 */
function directoryOf(key: Uint8Array, prefixLength: number): Uint8Array | undefined {
  // At the top level, a leading slash belongs to the first path segment.
  const from = prefixLength === 0 && key[0] === SLASH ? 1 : prefixLength;
  const slash = key.indexOf(SLASH, from);
  return slash < 0 ? undefined : key.subarray(0, slash + 1);
}

function isSame(a: Uint8Array | undefined, b: Uint8Array): boolean {
  return a !== undefined && Buffer.compare(a, b) === 0;
}

export const lsCommand: CommandBody<CtlSession> = {
  long: `Lists one level of keys, like a directory. Keys nested more deeply are collapsed into a single
line that ends with a slash, so the command is fast even on a large keyspace.`,
  example: `  etcdctl ls
  etcdctl ls /registry/`,
  prepare(flags) {
    const consistency = flags.string("consistency", "l", "linearizable (l) or serializable (s)");
    const rev = flags.integer("rev", 0n, "revision to read at");
    return async (session, args) => {
      const [name = ""] = args;
      if (args.length > 1) throw badArguments("ls command takes one prefix");
      const { serializable } = parseConsistency(consistency.value);
      const kv = new Kv(await session.client());
      const common = { serializable, revision: Number(rev.value), keysOnly: true };
      const read: ReadRange = (range) => kv.range({ ...range, ...common }, session.callOptions);
      const isPrefix = name === "" || name.endsWith("/");
      const listed = await list(read, isPrefix ? name : `${name}/`);
      // Like `ls` on a file, a key without children lists itself.
      const isKey = !isPrefix && listed.count === 0;
      const found = isKey
        ? await read({ key: bytesOf(name), rangeEnd: undefined, limit: 0 })
        : listed;
      session.show({
        ...rangeView(found),
        simple: (style) => {
          // A script needs the exact key, but a terminal would execute its escape sequences.
          const isExact = style.hex || !session.console.isOutputTerminal;
          if (isExact) return [lazily(found.kvs, (out, { key }) => writeLine(out, key, style))];
          return found.kvs.map(({ key }) => `${printable(Buffer.from(key).toString())}\n`);
        },
      });
    };
  },
};
