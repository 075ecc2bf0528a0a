// `etcdctl watch` prints the events of a key or a range, and can run a command for each event.

import { spawn } from "node:child_process";
import { bytesOf } from "../../../base/byte-text.ts";
import { fileErrorText } from "../../../base/file-error.ts";
import type { CommandBody } from "../../../cli/command.ts";
import { FlagError, FlagSet } from "../../../cli/flag-set.ts";
import { quote } from "../../../cli/go-text.ts";
import type { CallEngine } from "../../../client/rpc/call-engine.ts";
import { prefixEnd, SMALLEST_KEY } from "../../../client/rpc/key-range.ts";
import { estimateResponseBytes } from "../../../client/rpc/shared-watch.ts";
import type { WatchCreate } from "../../../client/rpc/watch.ts";
import { Watcher } from "../../../client/rpc/watcher.ts";
import { Errors } from "../../../wire/errors.ts";
import {
  type Event,
  Event_DESCRIPTOR,
  EventType_DESCRIPTOR,
} from "../../../wire/generated/messages/kv.ts";
import { ResponseHeader_DESCRIPTOR } from "../../../wire/generated/messages/rpc.ts";
import {
  encodeWatchResponse,
  type WatchResponse,
} from "../../../wire/generated/messages/rpc-watch.ts";
import type { OutputChunk } from "../../common/console.ts";
import { badArguments, Exit, ExitCode } from "../../common/exit.ts";
import type { OutputWriter } from "../../common/output-writer.ts";
import {
  field,
  headerFields,
  lazily,
  messageJson,
  render,
  type Style,
  type View,
  writeJsonList,
  writeKeyValueFields,
  writeKeyValueLines,
} from "../../common/printers.ts";
import { readAhead } from "../../common/read-ahead.ts";
import type { CtlSession } from "../session/ctl-session.ts";
import { splitWords } from "./txn.ts";

/** Runs the user's command once per event, passing the event in the environment. @throws Exit */
async function runForEvents(
  session: CtlSession,
  response: WatchResponse,
  program: readonly string[],
): Promise<void> {
  for (const event of response.events) {
    const result = await runProgram(program, {
      ...session.deps.environment,
      ETCD_WATCH_REVISION: String(response.header?.revision ?? 0),
      ETCD_WATCH_EVENT_TYPE: quote(eventType(event)),
      ETCD_WATCH_KEY: quote(event.kv?.key ?? ""),
      ETCD_WATCH_VALUE: quote(event.kv?.value ?? ""),
    });
    if (result.error === "") continue;
    const words = program.map((word) => quote(word)).join(" ");
    session.console.err(`command [${words}] error (${result.error})\n`);
    throw new Exit(ExitCode.Error);
  }
}

/** Returns why the watch was canceled. Like etcd's client, assumes FutureRev if none is given. */
function cancelText(response: WatchResponse): string {
  if (response.compactRevision !== 0) return Errors.Compacted.message;
  return response.cancelReason === "" ? Errors.FutureRev.message : response.cancelReason;
}

/** Prints events until the server cancels the watch. @throws Exit */
async function follow(
  session: CtlSession,
  watcher: Watcher,
  program: readonly string[],
): Promise<void> {
  for await (const next of readAhead(watcher, estimateResponseBytes)) {
    if (next.canceled) session.console.err(`watch was canceled (${cancelText(next)})\n`);
    // etcd prints this line in every output format.
    const progress = isProgress(next) ? `progress notify: ${next.header?.revision ?? 0}\n` : "";
    await session.console.outAsync([progress, ...render(watchView(next), session.style())]);
    if (program.length > 0) await runForEvents(session, next, program);
  }
}

function watch(engine: CallEngine, { create }: WatchArguments): Watcher {
  return new Watcher(engine, create, { requireLeader: true });
}

/**
 * Parses a line of `watch -i`. For an invalid line, prints the error and returns undefined.
 * @throws Exit for an invalid flag
 */
function parseLine(session: CtlSession, line: string): WatchArguments | "progress" | undefined {
  const { environment } = session.deps;
  const words = splitWords(line);
  const reject = (reason: string): undefined => {
    session.console.err(`Invalid command ${line} (${reason})\n`);
  };
  if (words.length === 0) {
    session.console.err(`Invalid command: ${line} (watch and progress supported)\n`);
    return undefined;
  }
  if (words[0] === "progress") return "progress";
  if (words[0] !== "watch") return reject("only support watch");
  if (words.length < 2 && (environment[WATCH_KEY] ?? "") === "") {
    return reject("command type or key is not provided");
  }
  const flags = new FlagSet();
  const parse = defineWatchFlags(flags);
  try {
    flags.parse(words.slice(1));
    return parse(flags, environment);
  } catch (error) {
    if (error instanceof FlagError) throw badArguments(error.message);
    if (error instanceof Exit) return reject(error.text ?? "");
    throw error;
  }
}

async function watchInteractively(session: CtlSession, engine: CallEngine): Promise<void> {
  const watchers: Watcher[] = [];
  await new Promise<never>((_, fail) => {
    const read = async (): Promise<never> => {
      for (;;) {
        const line = await session.console.readLine();
        if (!line.endsWith("\n")) {
          throw new Exit(ExitCode.InvalidInput, "error reading watch request line: EOF");
        }
        const parsed = parseLine(session, line.trim());
        if (parsed === undefined) continue;
        if (parsed === "progress") for (const watcher of watchers) watcher.requestProgress();
        else {
          const watcher = watch(engine, parsed);
          watchers.push(watcher);
          follow(session, watcher, parsed.program).catch(fail);
        }
      }
    };
    read().catch(fail);
  });
}

export const watchCommand: CommandBody<CtlSession> = {
  long: `Prints changes to a key, a range or a prefix as they happen.

A command given after '--' is run for each event. It receives the event in the environment variables
ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE.

With -i, requests such as 'watch foo --prefix' and 'progress' are read from standard input.`,
  prepare(flags) {
    const interactive = flags.boolean("interactive", false, "read requests from standard input", {
      short: "i",
    });
    const parse = defineWatchFlags(flags);
    return async (session) => {
      if (interactive.value) {
        await watchInteractively(session, await session.client());
        return;
      }
      const args = parse(session.flags, session.deps.environment);
      await follow(session, watch(await session.client(), args), args.program);
      throw new Exit(ExitCode.Interrupted, "watch is canceled by the server");
    };
  },
};

// Parses the arguments of `watch` and the lines of `watch -i`.
//
//   watch [key] [range_end] [-- program args…]      the key may come from the environment

const WATCH_KEY = "ETCDCTL_WATCH_KEY";
const WATCH_RANGE_END = "ETCDCTL_WATCH_RANGE_END";

interface WatchArguments {
  readonly create: WatchCreate;
  /** The command to run for each event. Empty if there is none. */
  readonly program: readonly string[];
}

type WatchEnvironment = Readonly<Record<string, string | undefined>>;

/** The arguments that remain after the flags are parsed. */
type Words = Pick<FlagSet, "args" | "argsBeforeDash">;

function keysAndProgram(
  { args, argsBeforeDash }: Words,
  environment: WatchEnvironment,
): { keys: readonly string[]; program: readonly string[] } {
  const keys = argsBeforeDash < 0 ? args : args.slice(0, argsBeforeDash);
  const program = argsBeforeDash < 0 ? [] : args.slice(argsBeforeDash);
  const key = environment[WATCH_KEY] ?? "";
  const rangeEnd = environment[WATCH_RANGE_END] ?? "";
  if (key === "" && rangeEnd !== "") {
    throw badArguments(`${WATCH_KEY} is empty but got ${WATCH_RANGE_END}=${quote(rangeEnd)}`);
  }
  if (key !== "" && keys.length > 0) {
    throw badArguments("bad number of arguments (found conflicting environment key)");
  }
  if (argsBeforeDash >= 0 && program.length === 0) {
    throw badArguments("bad number of arguments (found separator --, but no commands)");
  }
  if (key === "" && keys.length === 0) throw badArguments("bad number of arguments");
  if (key === "") return { keys, program };
  return { keys: rangeEnd === "" ? [key] : [key, rangeEnd], program };
}

/** Defines the flags of `watch`. The returned function builds the request, or throws Exit. */
function defineWatchFlags(
  flags: FlagSet,
): (words: Words, environment: WatchEnvironment) => WatchArguments {
  const rev = flags.integer("rev", 0n, "revision to start watching at");
  const prefix = flags.boolean("prefix", false, "match all keys with the given prefix");
  const prevKv = flags.boolean("prev-kv", false, "also print the previous key-value pair");
  const progress = flags.boolean("progress-notify", false, "also receive progress notifications");
  return (words, environment) => {
    const { keys, program } = keysAndProgram(words, environment);
    const key = bytesOf(keys[0] ?? "");
    if (prefix.value && keys.length === 2) {
      throw badArguments("`range_end` and `--prefix` are mutually exclusive");
    }
    const range = { key, rangeEnd: keys.length === 2 ? bytesOf(keys[1]!) : new Uint8Array(0) };
    if (prefix.value) {
      range.key = key.length === 0 ? SMALLEST_KEY : key;
      range.rangeEnd = prefixEnd(key);
    }
    const create = {
      ...range,
      startRevision: Number(rev.value),
      prevKv: prevKv.value,
      progressNotify: progress.value,
    };
    return { create, program };
  };
}

// Output formats.

/** Returns "PUT" or "DELETE". */
function eventType(event: Event): string {
  return EventType_DESCRIPTOR.nameOf.get(event.type) ?? String(event.type);
}

function isProgress(response: WatchResponse): boolean {
  return response.events.length === 0 && !response.canceled && !response.created;
}

function writeEventLines(out: OutputWriter, event: Event, style: Style): void {
  out.ascii(eventType(event));
  out.ascii("\n");
  if (event.prevKv !== undefined) writeKeyValueLines(out, event.prevKv, style);
  if (event.kv !== undefined) writeKeyValueLines(out, event.kv, style);
}

function writeEventFields(out: OutputWriter, event: Event, style: Style): void {
  out.ascii(field("Type", eventType(event)));
  if (event.prevKv !== undefined) writeKeyValueFields(out, event.prevKv, style, "Prev");
  if (event.kv !== undefined) writeKeyValueFields(out, event.kv, style);
}

/** Formats a response with the field names of Go's client struct. */
function watchJson(response: WatchResponse): OutputChunk {
  const { header, events, compactRevision, canceled, created } = response;
  return [
    `{"Header":${messageJson(ResponseHeader_DESCRIPTOR, header ?? {})},"Events":`,
    events.length === 0 ? "null" : (out) => writeJsonList(out, Event_DESCRIPTOR, events),
    `,"CompactRevision":${compactRevision},"Canceled":${canceled},"Created":${created},`,
    `"CancelReason":""}\n`,
  ];
}

function watchView(response: WatchResponse): View {
  const { header, canceled, compactRevision, events } = response;
  return {
    simple: (style) => [lazily(events, (out, event) => writeEventLines(out, event, style))],
    json: () => [watchJson(response)],
    fields: (style) => [
      headerFields(header, style),
      lazily(events, (out, event) => writeEventFields(out, event, style)),
    ],
    protobuf: () => [encodeWatchResponse({ header, canceled, compactRevision, events })],
  };
}

// Running the user's command. Error messages match Go's os/exec.

interface ProgramResult {
  /** The exit code, or 1 if the program could not be started or was killed by a signal. */
  readonly code: number;
  /** "" if the program succeeded. */
  readonly error: string;
}

/**
 * Runs a command and resolves when it exits. It gets an empty standard input and inherits our
 * output streams. The event loop keeps running meanwhile, because `etcdctl lock` also uses this
 * function and must keep renewing its lease.
 */
export function runProgram(
  words: readonly string[],
  environment: Readonly<Record<string, string | undefined>>,
): Promise<ProgramResult> {
  const [executable = "", ...args] = words;
  return new Promise((resolve) => {
    const child = spawn(executable, args, {
      stdio: ["ignore", "inherit", "inherit"],
      env: { ...environment },
    });
    child.once("error", (error) => {
      resolve({ code: 1, error: startErrorText(executable, error) });
    });
    child.once("exit", (status, signal) => {
      if (signal !== null) resolve({ code: 1, error: `signal: ${signal}` });
      else resolve({ code: status ?? 1, error: status === 0 ? "" : `exit status ${status}` });
    });
  });
}

function startErrorText(executable: string, error: Error): string {
  const { code } = error as NodeJS.ErrnoException;
  if (!executable.includes("/") && code === "ENOENT") {
    return `exec: ${quote(executable)}: executable file not found in $PATH`;
  }
  return fileErrorText("fork/exec", executable, error);
}
