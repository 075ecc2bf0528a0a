import { byteText } from "../../../base/byte-text.ts";
import { type CommandBody, prepare } from "../../../cli/command.ts";
import { usageText } from "../../../cli/execute.ts";
import { FlagError, FlagSet } from "../../../cli/flag-set.ts";
import { parseInt64, quote, unquote } from "../../../cli/go-text.ts";
import { Kv } from "../../../client/rpc/kv.ts";
import {
  type CompareInit,
  CompareResult,
  CompareTarget,
  encodeTxnResponse,
  type RequestOpInit,
  type ResponseOp,
  type TxnRequestInit,
  type TxnResponse,
  TxnResponse_DESCRIPTOR,
} from "../../../wire/generated/messages/rpc-txn.ts";
import type { OutputChunk } from "../../common/console.ts";
import { badArguments, Exit, ExitCode, parseOrExit } from "../../common/exit.ts";
import { field, headerFields, jsonView, type Style, type View } from "../../common/printers.ts";
import type { CtlDeps, CtlSession } from "../session/ctl-session.ts";
import {
  defineDeleteFlags,
  defineGetFlags,
  definePutFlags,
  deleteFields,
  deleteLines,
  putFields,
  putLines,
  rangeFields,
  rangeLines,
} from "./kv.ts";

/** Reads lines up to the next empty one and parses each with `parse`. @throws Exit */
async function readBlock<Item>(
  deps: CtlDeps,
  parse: (line: string) => Item | Promise<Item>,
): Promise<Item[]> {
  const items: Item[] = [];
  for (;;) {
    const line = await deps.console.readLine();
    // The last block must end with an empty line, too, so that truncated input is not executed.
    if (!line.endsWith("\n")) throw new Exit(ExitCode.InvalidInput, "EOF");
    const text = line.trim();
    if (text === "") return items;
    items.push(await parse(text));
  }
}

async function readTxn(deps: CtlDeps, isInteractive: boolean): Promise<TxnRequestInit> {
  const prompt = (text: string): void => {
    if (isInteractive) deps.console.out(`${text}\n`);
  };
  prompt("compares:");
  const compare = await readBlock(deps, parseCompare);
  prompt("success requests (get, put, del):");
  const success = await readBlock(deps, (line) => parseOperation(deps, line));
  prompt("failure requests (get, put, del):");
  const failure = await readBlock(deps, (line) => parseOperation(deps, line));
  return { compare, success, failure };
}

function operationLines(op: ResponseOp, style: Style): OutputChunk[] {
  if (op.responseRange !== undefined) return rangeLines(op.responseRange, style);
  if (op.responsePut !== undefined) return putLines(op.responsePut, style);
  if (op.responseDeleteRange !== undefined) return deleteLines(op.responseDeleteRange, style);
  return [];
}

function operationFields(op: ResponseOp, style: Style): OutputChunk {
  if (op.responseRange !== undefined) return rangeFields(op.responseRange, style);
  if (op.responsePut !== undefined) return putFields(op.responsePut, style);
  if (op.responseDeleteRange !== undefined) return deleteFields(op.responseDeleteRange, style);
  return "";
}

function txnView(response: TxnResponse): View {
  return {
    json: jsonView(response, TxnResponse_DESCRIPTOR),
    protobuf: () => [encodeTxnResponse(response)],
    simple: (style) => [
      response.succeeded ? "SUCCESS\n" : "FAILURE\n",
      ...response.responses.flatMap((op) => ["\n", ...operationLines(op, style)]),
    ],
    fields: (style) => [
      headerFields(response.header, style),
      field("Succeeded", response.succeeded),
      ...response.responses.map((op) => operationFields(op, style)),
    ],
  };
}

export const txnCommand: CommandBody<CtlSession> = {
  long: `Reads comparisons and requests from standard input and runs them as one transaction.

The input has three blocks, each terminated by an empty line:
1) comparisons,
2) requests to run if all comparisons succeed,
3) requests to run otherwise.

$ etcdctl txn -i
compares:
mod("key1") > "0"

success requests (get, put, del):
put key1 "overwrote-key1"

failure requests (get, put, del):
put key1 "created-key1"
put key2 "some extra key"

A comparison tests a key's value, version, create revision or mod revision with =, !=, < or >.`,
  prepare(flags) {
    const interactive = flags.boolean("interactive", false, "prompt for each block of input", {
      short: "i",
    });
    return async (session, args) => {
      if (args.length > 0) throw badArguments("txn command does not accept argument");
      const request = await readTxn(session.deps, interactive.value);
      const kv = new Kv(await session.client());
      // No timeout, because the user may have spent a long time typing the input.
      session.show(txnView(await kv.txn(request)));
    };
  },
};

// The input of `etcdctl txn` is three blocks of lines, each terminated by an empty line.
//
//   value("key1") = "11"        compares:  target("key") operator "value"
//   mod("key1") > "0"
//                               (empty line)
//   put key1 "two words"        requests if all compares hold: get, put, del
//
//   get key1                    requests if any compare fails
//
// Compares are parsed like Go's fmt.Sscanf with the format `%q) %s %q`, so that we accept the same
// lines as etcd.

function invalid(text: string): Exit {
  return new Exit(ExitCode.InvalidInput, text);
}

const RESULT_BY_OPERATOR: Readonly<Record<string, CompareResult>> = {
  "=": CompareResult.EQUAL,
  "!=": CompareResult.NOT_EQUAL,
  ">": CompareResult.GREATER,
  "<": CompareResult.LESS,
};

const TARGET_BY_NAME: Readonly<Record<string, CompareTarget>> = {
  ver: CompareTarget.VERSION,
  version: CompareTarget.VERSION,
  c: CompareTarget.CREATE,
  create: CompareTarget.CREATE,
  m: CompareTarget.MOD,
  mod: CompareTarget.MOD,
  val: CompareTarget.VALUE,
  value: CompareTarget.VALUE,
  lease: CompareTarget.LEASE,
};

interface ScannedCompare {
  readonly key: Uint8Array;
  readonly operator: string;
  readonly value: Uint8Array;
  /** How many of the three parts were found. */
  readonly count: number;
}

const EMPTY = new Uint8Array(0);

/** Parses a quoted string at the start of `text`. Returns it with the rest of the text. */
function scanQuoted(text: string): { value: Uint8Array; rest: string } | undefined {
  const start = text.replace(/^[ \t]+/, "");
  const literal = /^(?:"(?:[^"\\]|\\.)*"|`[^`]*`)/.exec(start)?.[0];
  const value = literal === undefined ? undefined : unquote(literal);
  return value === undefined ? undefined : { value, rest: start.slice(literal!.length) };
}

function scanCompare(text: string): ScannedCompare {
  const key = scanQuoted(text);
  if (key === undefined) return { key: EMPTY, operator: "", value: EMPTY, count: 0 };
  const found = { key: key.value, operator: "", value: EMPTY, count: 1 };
  const middle = /^\)[ \t]+(\S+)/.exec(key.rest);
  if (middle === null) return found;
  found.operator = middle[1]!;
  found.count = 2;
  const after = key.rest.slice(middle[0].length);
  const value = /^[ \t]/.test(after) ? scanQuoted(after) : undefined;
  if (value === undefined) return found;
  return { ...found, value: value.value, count: 3 };
}

/** @throws Exit */
function parseCompare(line: string): CompareInit {
  const open = line.indexOf("(");
  if (open < 0) throw invalid(`malformed comparison: ${line}`);
  const name = line.slice(0, open);
  const { key, operator, value, count } = scanCompare(line.slice(open + 1));
  if (count < 3) {
    const got = `${name}(${quote(key)}) ${operator} ${quote(value)}`;
    throw invalid(`malformed comparison: ${line}; got ${got}`);
  }
  const target = TARGET_BY_NAME[name];
  if (target === undefined) {
    throw invalid(`malformed comparison: ${line} (unknown target ${name})`);
  }
  const result = RESULT_BY_OPERATOR[operator];
  // Lease IDs are hexadecimal, as in all other commands (etcd #21422).
  const base = target === CompareTarget.LEASE ? 16 : 10;
  const parseInteger = (): bigint => parseInt64(Buffer.from(value).toString(), base);
  const integer =
    target === CompareTarget.VALUE
      ? 0n
      : parseOrExit(parseInteger, () => invalid(`invalid txn compare request: ${line}`));
  if (result === undefined) {
    throw invalid(
      `malformed comparison: ${line} (unknown operator ${operator}; use =, !=, < or >)`,
    );
  }
  const number = Number(integer);
  return {
    key,
    result,
    target,
    version: target === CompareTarget.VERSION ? number : undefined,
    createRevision: target === CompareTarget.CREATE ? number : undefined,
    modRevision: target === CompareTarget.MOD ? number : undefined,
    value: target === CompareTarget.VALUE ? value : undefined,
    lease: target === CompareTarget.LEASE ? integer : undefined,
  };
}

/** Splits a line into words. Quotes keep spaces together. @throws Exit */
export function splitWords(line: string): string[] {
  const words = line.match(/"(?:[^"\\]|\\.)*"|'[^']*'|[^'"\s]\S*[^'"\s]?/g) ?? [];
  return words.map((word) => {
    if (word[0] === "'") return word.slice(1, -1);
    if (word[0] !== '"') return word;
    const value = unquote(word);
    if (value === undefined) throw invalid("invalid syntax");
    return byteText(value);
  });
}

/** Declares an operation's flags, and returns a function that builds its request. */
type Operation = (flags: FlagSet) => (deps: CtlDeps, args: string[]) => Promise<RequestOpInit>;

const operations: Readonly<Record<string, Operation>> = {
  put: (flags) => {
    const buildRequest = definePutFlags(flags);
    // A put cannot read its value from standard input, because the transaction is read from there.
    const noValue = async (): Promise<Uint8Array> => EMPTY;
    return async (_deps, args) => ({ requestPut: await buildRequest(noValue, args) });
  },
  get: (flags) => {
    const { request } = defineGetFlags(flags);
    return async (_deps, args) => ({ requestRange: request(args) });
  },
  del: (flags) => {
    const buildRequest = defineDeleteFlags(flags);
    return async (deps, args) => ({ requestDeleteRange: await buildRequest(deps, args) });
  },
};

/** @throws Exit */
async function parseOperation(deps: CtlDeps, line: string): Promise<RequestOpInit> {
  const words = splitWords(line);
  if (words.length < 2) throw invalid(`invalid txn compare request: ${line}`);
  const operation = operations[words[0]!];
  if (operation === undefined) throw invalid(`invalid txn request: ${line}`);
  const flags = new FlagSet();
  const buildRequest = operation(flags);
  try {
    flags.parse(words.slice(1));
  } catch (error) {
    if (!(error instanceof FlagError)) throw error;
    deps.console.err(`${await operationUsage(words[0]!, operation)}\n`);
    throw invalid(`invalid txn request: ${line}`);
  }
  return buildRequest(deps, flags.args);
}

async function operationUsage(name: string, operation: Operation): Promise<string> {
  const body = {
    prepare(flags: FlagSet) {
      operation(flags);
      return async () => {};
    },
  };
  const command = { name, arguments: "[options] <key> …", short: "", load: async () => body };
  // A root command's usage omits its flags, so give the command a parent.
  const path = [{ name: "txn", short: "" }, command] as const;
  return usageText(path, await prepare(path));
}
