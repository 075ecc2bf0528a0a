// Runs one command of a transcript with its environment and input, and returns its output lines.

import { type ChildProcess, spawn } from "node:child_process";
import { bytesOfBlock, unescapeWord } from "./escape.ts";
import { untilIdle } from "./idle.ts";
import type { Normalizer } from "./normalize.ts";
import { protobufLines } from "./protobuf-text.ts";
import { isBorder } from "./tables.ts";
import { type Step, splitWords } from "./transcript.ts";

/** The command line of each program: its path and first arguments. */
export interface Programs {
  readonly etcd: readonly string[];
  readonly etcdctl: readonly string[];
  readonly etcdutl: readonly string[];
}

export interface StepContext {
  readonly directory: string;
  readonly clientPort: number;
  readonly peerPort: number;
  readonly environment: Readonly<Record<string, string>>;
}

const TIMEOUT_SECONDS = 40;
/** Minimum waits for a long-running command: to start, and then to receive each change. */
const SETTLE_MS = 1500;
const DELIVERY_MS = 400;
const PIPE_CLOSE_MS = 5000;

export interface Hooks {
  /** Called when the command has exited, before its output is normalized. */
  readonly onExited?: () => Promise<void>;
  /**
   * Called when a long-running program has started, before the step changes or signals anything.
   */
  readonly onStarted?: () => Promise<void>;
  /** Overrides the step's `signal:`. Called after startup, and resolves with the signal to send. */
  readonly untilSignal?: () => Promise<string | undefined>;
}

export async function runProgram(
  step: Step,
  programs: Programs,
  context: StepContext,
  normalizer: Normalizer,
  hooks: Hooks = {},
): Promise<string[]> {
  const words = splitWords(step.command).map((word) => unescapeWord(normalizer.expand(word)));
  const environment: Record<string, string> = { ...context.environment };
  while (/^[A-Z_]+=/.test(words[0] ?? "")) {
    const [name = "", ...value] = words.shift()!.split("=");
    environment[name] = value.join("=");
  }
  const program = words.shift();
  if (program !== "etcdctl" && program !== "etcdutl") throw new Error(`no program ${program}`);
  if (program === "etcdctl" && !words.some((word) => word.startsWith("--endpoints"))) {
    environment["ETCDCTL_ENDPOINTS"] ??= `127.0.0.1:${context.clientPort}`;
  }
  // A login is CPU-intensive, so it may exceed etcdctl's default timeouts on a busy host.
  if (program === "etcdctl" && words.some((word) => word.startsWith("--user"))) {
    for (const flag of ["dial-timeout", "command-timeout"]) {
      if (words.some((word) => word.startsWith(`--${flag}`))) continue;
      environment[`ETCDCTL_${flag.toUpperCase().replace("-", "_")}`] ??= "30s";
    }
  }
  const signal = option(step, "signal");
  const runConcurrentSteps = async (pid: number) => {
    await hooks.onStarted?.();
    for (const other of concurrentStepsOf(step)) {
      await runProgram(other, programs, context, normalizer);
      await untilIdle(pid, DELIVERY_MS);
    }
    await untilIdle(pid, DELIVERY_MS);
    return signal;
  };
  const result = await execute({
    command: [...programs[program], ...words],
    environment,
    directory: context.directory,
    input: inputOf(step, normalizer),
    timeoutMs: Number(option(step, "timeout") ?? TIMEOUT_SECONDS) * 1000,
    untilSignal: hooks.untilSignal ?? (signal === undefined ? undefined : runConcurrentSteps),
  });
  await hooks.onExited?.();
  return outputOf(result, step, words.includes("protobuf"), normalizer);
}

/** Parses `during: etcdctl put a 1` or `during: txn put a 1; del b`. */
function concurrentStepsOf(step: Step): Step[] {
  return step.input
    .filter((line) => line.startsWith("during: "))
    .map((line) => {
      const text = line.slice("during: ".length);
      const operations = /^txn (.*)$/.exec(text)?.[1]?.split("; ") ?? [];
      const stdin = ["stdin:", "|", ...operations.map((operation) => `| ${operation}`), "|", "|"];
      const isTxn = operations.length > 0;
      const command = isTxn ? "etcdctl txn" : text;
      return { kind: "step", number: "", command, input: isTxn ? stdin : [], output: [] };
    });
}

/** Returns the value of a line such as `timeout: 5`. */
export function option(step: Step, name: string): string | undefined {
  return step.input.find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
}

/**
 * Builds the input from `stdin:` and its lines, or from `stdin-times: 3 abc` for long repeated
 * text. A line `|* 129 put k%03d x` stands for 129 numbered lines.
 */
function inputOf(step: Step, normalizer: Normalizer): Buffer {
  const times = option(step, "stdin-times");
  if (times !== undefined) {
    const [count = "", text = ""] = times.split(" ");
    return Buffer.from(text.repeat(Number(count)));
  }
  const at = step.input.indexOf("stdin:");
  if (at < 0) return Buffer.alloc(0);
  const block = step.input.slice(at + 1).filter((line) => line.startsWith("|"));
  if (block.length === 0) return Buffer.alloc(0);
  const lines = block.flatMap((line) => {
    const repeated = /^\|\* (\d+) (.*)$/.exec(line);
    if (repeated === null) return [normalizer.expand(line)];
    return Array.from(
      { length: Number(repeated[1]) },
      (_, n) => `| ${repeated[2]!.replace("%03d", String(n).padStart(3, "0"))}`,
    );
  });
  return bytesOfBlock(lines);
}

interface Result {
  readonly stdout: Buffer;
  readonly stderr: Buffer;
  readonly exit: string;
}

interface Execution {
  readonly command: readonly string[];
  readonly environment: Readonly<Record<string, string>>;
  readonly directory: string;
  readonly input: Buffer;
  readonly timeoutMs: number;
  /**
   * Called once the program is running, and resolves with the signal to send. If this is set, the
   * program's stdin stays open.
   */
  readonly untilSignal: ((pid: number) => Promise<string | undefined>) | undefined;
}

function execute(options: Execution): Promise<Result> {
  return new Promise((resolve, reject) => {
    const [program = "", ...args] = options.command;
    const child = spawn(program, args, { cwd: options.directory, env: options.environment });
    const out: Buffer[] = [];
    const err: Buffer[] = [];
    const timer = setTimeout(() => child.kill("SIGKILL"), options.timeoutMs);
    child.stdout.on("data", (bytes: Buffer) => out.push(bytes));
    child.stderr.on("data", (bytes: Buffer) => err.push(bytes));
    // A program may close its input without reading it.
    child.stdin.on("error", () => {});
    let interrupted: Promise<void> | undefined;
    if (options.untilSignal === undefined) child.stdin.end(options.input);
    else {
      child.stdin.write(options.input);
      interrupted = interrupt(child, options.untilSignal);
    }
    child.on("error", reject);
    // Do not wait for the pipes to close, because an orphaned child may hold them open.
    child.on("exit", () => {
      setTimeout(() => {
        child.stdout.destroy();
        child.stderr.destroy();
      }, PIPE_CLOSE_MS).unref();
    });
    child.on("close", (code, signal) => {
      clearTimeout(timer);
      const exit = signal === null ? String(code) : `killed by ${signal}`;
      const result = { stdout: Buffer.concat(out), stderr: Buffer.concat(err), exit };
      // Finish the `during:` commands even if the program has already exited.
      Promise.resolve(interrupted).then(() => resolve(result), reject);
    });
  });
}

async function interrupt(
  child: ChildProcess,
  untilSignal: (pid: number) => Promise<string | undefined>,
): Promise<void> {
  // The program could not be started; the "error" event reports that.
  if (child.pid === undefined) return;
  await untilIdle(child.pid, SETTLE_MS);
  const signal = await untilSignal(child.pid);
  if (signal !== undefined) child.kill(signal as NodeJS.Signals);
}

function outputOf(result: Result, step: Step, protobuf: boolean, normalizer: Normalizer): string[] {
  const show = option(step, "show") ?? "";
  const decoded = protobuf ? decodedBlock(result.stdout, normalizer) : undefined;
  const stdout = decoded ?? block("stdout", format(result.stdout, show, normalizer));
  const stderr = block("stderr", format(result.stderr, show, normalizer));
  return [...stdout, ...stderr, `exit: ${result.exit}`];
}

function block(label: string, lines: readonly string[]): string[] {
  return [`${label}:`, ...lines.map((line) => (line === "" ? "|" : `| ${line}`))];
}

function decodedBlock(bytes: Buffer, normalizer: Normalizer): string[] | undefined {
  if (bytes.length === 0) return undefined;
  const whole = protobufLines(bytes);
  const ended = bytes.at(-1) === 10 ? protobufLines(bytes.subarray(0, -1)) : undefined;
  const lines = whole ?? ended;
  if (lines === undefined) return undefined;
  const label = `stdout (protobuf${whole === undefined ? " + newline" : ""}, by field numbers)`;
  return block(
    label,
    lines.map((line) => normalizer.line(line)),
  );
}

/** Formats output according to the step's `show:` line. */
function format(bytes: Buffer, show: string, normalizer: Normalizer): string[] {
  if (show === "help") {
    const isHelp = bytes.includes("Usage") || bytes.includes("Available Commands");
    return isHelp ? ["<HELP>"] : normalizer.lines(bytes);
  }
  if (show === "options") return normalizer.lines(withoutDescriptions(bytes));
  const lines = normalizer.lines(bytes);
  if (show === "sorted") return sortEntries(lines);
  const head = /^head (\d+)$/.exec(show);
  if (head === null || lines.length <= Number(head[1])) return lines;
  return [...lines.slice(0, Number(head[1])), "<AND MORE LINES>"];
}

/** Masks flag descriptions, which are worded differently, and keeps names, types and defaults. */
function withoutDescriptions(bytes: Buffer): Buffer {
  const line = /^(\s+(?:-\w, )?--[\w-]+(?: [a-z]+)?\s{2,})(.*?)((?: \(default [^()]*\))?)$/gm;
  return Buffer.from(bytes.toString("utf8").replace(line, "$1<TEXT>$3"));
}

/** Sorts output that has no fixed order: members of a JSON list, table rows, blocks, lines. */
function sortEntries(lines: readonly string[]): string[] {
  const first = lines[0] ?? "";
  if (first.startsWith("[{")) {
    const entries = first.slice(1, -1).split(/(?<=\}),(?=\{"[eE]ndpoint")/);
    return [`[${entries.sort().join(",")}]`, ...lines.slice(1)];
  }
  if (isBorder(first)) {
    const second = lines.findIndex((line, at) => at >= 2 && isBorder(line));
    const last = lines.findIndex((line, at) => at > second && isBorder(line));
    const rows = lines.slice(second + 1, last).sort();
    return [...lines.slice(0, second + 1), ...rows, ...lines.slice(last)];
  }
  if (first.startsWith('"') && lines.includes("")) {
    const blocks = lines.join("\n").trimEnd().split("\n\n").sort();
    return [...blocks.join("\n\n").split("\n"), ...(lines.at(-1) === "" ? [""] : [])];
  }
  return [...lines].sort();
}
