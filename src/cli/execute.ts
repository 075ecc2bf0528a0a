// Dispatches a command line, and implements help output, suggestions and shell completion in the
// same way as cobra, the Go library that etcd's tools use.

import { maxOf } from "../base/lists.ts";
import {
  type Command,
  type CommandPath,
  findCommand,
  firstPositional,
  helpCommand,
  inheritedFlags,
  isHelp,
  leafCommand,
  type PreparedCommand,
  prepare,
  visibleCommands,
} from "./command.ts";
import { byName, type Flag, FlagError, type FlagSet } from "./flag-set.ts";
import { quote } from "./go-text.ts";

interface Streams {
  out(text: string): void;
  err(text: string): void;
}

/**
 * Maximum edit distance for suggested commands.
 * @fixed The output must match etcd's.
 */
const MAX_SUGGESTION_DISTANCE = 2;

/** The hidden command that the shell completion scripts call to get candidates. */
const COMPLETE = "__complete";

/**
 * Runs the command selected by `words`. Returns 0, or the exit code of a usage error. Errors thrown
 * by the command propagate to the caller. `createContext` creates the value that is passed to the
 * command, and is called after the flags are parsed.
 */
export async function execute<Context>(
  root: Command<Context>,
  words: readonly string[],
  streams: Streams,
  createContext: (path: CommandPath<Context>, flags: FlagSet) => Context,
): Promise<number> {
  const { path, rest } = findCommand(root, words);
  if (path.length === 1) {
    const flags = inheritedFlags(path);
    flags.boolean("help", false, "", { short: "h" });
    const at = firstPositional(rest, flags);
    if (at >= 0) return runBuiltin(root, rest, at, streams);
  }
  return run(path, rest, streams, createContext);
}

async function run<Context>(
  path: CommandPath<Context>,
  rest: readonly string[],
  streams: Streams,
  createContext: (path: CommandPath<Context>, flags: FlagSet) => Context,
): Promise<number> {
  const prepared = await prepare(path);
  const { body, allFlags } = prepared;
  let problem: string | undefined;
  try {
    allFlags.parse(rest);
  } catch (error) {
    if (!(error instanceof FlagError)) throw error;
    problem = error.message;
  }
  // A command that only groups subcommands has no body to load.
  const runnable = leafCommand(path).load !== undefined;
  if (problem === undefined && (allFlags.lookup("help")?.value === true || !runnable)) {
    streams.out(helpText(path, prepared));
    return 0;
  }
  problem ??= body.validate?.(allFlags.args, allFlags);
  if (problem !== undefined) {
    streams.err(`Error: ${problem}\n${usageText(path, prepared)}\n`);
    return body.usageExitCode ?? 1;
  }
  await prepared.run(createContext(path, allFlags), allFlags.args);
  return 0;
}

/** Handles `help`, `__complete` and unknown top-level commands. */
async function runBuiltin<Context>(
  root: Command<Context>,
  rest: readonly string[],
  at: number,
  streams: Streams,
): Promise<number> {
  const name = rest[at]!;
  if (name === COMPLETE) {
    streams.out(await complete(root, rest.slice(at + 1)));
    return 0;
  }
  if (!isHelp(root, name)) {
    streams.err(`Error: ${unknownCommand(root, name)}\nRun '${root.name} --help' for usage.\n`);
    return 1;
  }
  return help(root, [...rest.slice(0, at), ...rest.slice(at + 1)], streams);
}

async function help<Context>(
  root: Command<Context>,
  words: readonly string[],
  streams: Streams,
): Promise<number> {
  const hasHelpFlag = words.includes("-h") || words.includes("--help");
  if (hasHelpFlag || words[0] === "help") {
    const path: CommandPath<Context> = [root, helpCommand];
    streams.out(helpText(path, await prepare(path)));
    return 0;
  }
  const found = findCommand(root, words);
  if (found.path.length === 1 && words.length > 0) {
    const topic = words.map((word) => `\`${word}\``).join(" ");
    const usage = usageText(found.path, await prepare(found.path));
    streams.err(`Unknown help topic [${topic}]\n${usage}`);
    return 0;
  }
  streams.out(helpText(found.path, await prepare(found.path)));
  return 0;
}

/** Returns the Levenshtein distance between two words. */
export function editDistance(from: string, to: string): number {
  let row = Array.from({ length: to.length + 1 }, (_, i) => i);
  for (let i = 1; i <= from.length; i++) {
    const next = [i];
    for (let j = 1; j <= to.length; j++) {
      const change = row[j - 1]! + (from[i - 1] === to[j - 1] ? 0 : 1);
      next.push(Math.min(change, row[j]! + 1, next[j - 1]! + 1));
    }
    row = next;
  }
  return row[to.length]!;
}

function unknownCommand<Context>(root: Command<Context>, name: string): string {
  const typed = name.toLowerCase();
  const similar = (root.commands ?? []).filter((command) => {
    if (command.hidden === true) return false;
    const candidate = command.name.toLowerCase();
    const { suggestionDistance = MAX_SUGGESTION_DISTANCE } = command;
    return candidate.startsWith(typed) || editDistance(typed, candidate) <= suggestionDistance;
  });
  const line = `unknown command ${quote(name)} for ${quote(root.name)}`;
  if (similar.length === 0) return line;
  return `${line}\n\nDid you mean this?\n${similar.map((entry) => `\t${entry.name}\n`).join("")}`;
}

// Shell completion, using cobra's protocol: one "candidate<TAB>description" per line, followed by a
// directive. `:4` disables file name completion and `:0` allows it.

const NO_FILES_DIRECTIVE = ":4\n";
const FILES_DIRECTIVE = ":0\n";

function line(candidate: string, description: string): string {
  return `${candidate}\t${description.split("\n", 1)[0]}\n`;
}

function flagLines(flags: readonly Flag<unknown>[], typed: string): string {
  // Hidden flags are offered only once the user has typed more than "--".
  return flags
    .filter((flag) => !flag.hidden || typed.length > 2)
    .filter((flag) => `--${flag.name}`.startsWith(typed))
    .map((flag) => line(`--${flag.name}`, flag.usage))
    .join("");
}

/** Reports whether the word before the cursor is a flag that still needs its value. */
function awaitsValue(word: string | undefined, flags: readonly Flag<unknown>[]): boolean {
  if (word === undefined || !word.startsWith("-") || word.includes("=")) return false;
  const flag = flags.find((entry) => word === `--${entry.name}` || word === `-${entry.short}`);
  return flag !== undefined && flag.valueIfOmitted === "";
}

export async function complete<Context>(
  root: Command<Context>,
  words: readonly string[],
): Promise<string> {
  const typed = words.at(-1) ?? "";
  const before = words.slice(0, -1);
  const { path, rest } = findCommand(root, before);
  const { allFlags, body } = await prepare<Context>(path);
  const flags = allFlags.sorted();
  if (awaitsValue(rest.at(-1), flags)) return FILES_DIRECTIVE;
  if (typed.startsWith("-")) return flagLines(flags, typed) + NO_FILES_DIRECTIVE;
  const last = leafCommand(path);
  if (last.commands !== undefined) return commandLines(path, typed) + NO_FILES_DIRECTIVE;
  if (body.completions === undefined) return FILES_DIRECTIVE;
  return `${body.completions.filter((value) => value.startsWith(typed)).join("\n")}\n${NO_FILES_DIRECTIVE}`;
}

function commandLines<Context>(path: CommandPath<Context>, typed: string): string {
  return visibleCommands(path)
    .filter((command) => command.name.startsWith(typed))
    .map((command) => line(command.name, command.short))
    .join("");
}

// Help and usage output, in cobra's layout.

/**
 * Minimum width of the name column, so that short lists line up.
 * @fixed The output must match etcd's.
 */
const MIN_NAME_WIDTH = 11;

/** Returns the placeholder for a flag's value: a backquoted word in its usage, or else its type. */
function unquoteUsage(flag: Flag<unknown>): { name: string; usage: string } {
  const match = /`([^`]*)`/.exec(flag.usage);
  if (match === null) return { name: flag.typeName, usage: flag.usage };
  return { name: match[1]!, usage: flag.usage.replace(match[0], match[1]!) };
}

/** Formats one line per flag, with the descriptions aligned. */
export function flagTable(flags: readonly Flag<unknown>[]): string {
  const rows = flags.map((flag) => {
    const { name, usage } = unquoteUsage(flag);
    const start = flag.short === "" ? "      " : `  -${flag.short}, `;
    const end = flag.defaultText === "" ? "" : ` (default ${flag.defaultText})`;
    return { left: `${start}--${flag.name}${name === "" ? "" : ` ${name}`}`, right: usage + end };
  });
  const width = maxOf(rows.map((row) => row.left.length));
  return rows.map((row) => `${row.left.padEnd(width)}   ${row.right}\n`).join("");
}

function commandTable<Context>(commands: readonly Command<Context>[], width: number): string {
  return commands
    .map((entry) => `  ${entry.name.padEnd(width)} ${entry.listingText ?? entry.short}\n`)
    .join("");
}

function commandLists<Context>(path: CommandPath<Context>): string {
  const commands = visibleCommands(path);
  if (commands.length === 0 || leafCommand(path).commands === undefined) return "";
  const width = maxOf(
    commands.map((entry) => entry.name.length),
    MIN_NAME_WIDTH,
  );
  const groups = path[0].groups;
  if (path.length > 1 || groups === undefined) {
    return `\nAvailable Commands:\n${commandTable(commands, width)}`;
  }
  let text = "";
  for (const [i, group] of groups.entries()) {
    // Ungrouped commands, such as `help`, are listed in the last group.
    const members = commands.filter((entry) =>
      entry.group === undefined ? i === groups.length - 1 : entry.group === group.id,
    );
    text += `\n${group.title}\n${commandTable(members, width)}`;
  }
  return text;
}

/** Returns the help page from the "Usage:" heading onward, with a trailing newline. */
export function usageText<Context>(
  path: CommandPath<Context>,
  prepared: PreparedCommand<Context>,
): string {
  const command = leafCommand(path);
  const name = path.map((entry) => entry.name).join(" ");
  let text = "Usage:\n";
  if (command.load !== undefined) {
    const words = command.arguments === undefined ? "" : ` ${command.arguments}`;
    text += `  ${name}${words}${command.omitFlagsInUsage === true ? "" : " [flags]"}\n`;
  }
  if (command.commands !== undefined) text += `  ${name} [command]\n`;
  const { example } = prepared.body;
  if (example !== undefined) text += `\nExamples:\n${example}\n`;
  text += commandLists(path);
  const isVisible = (flag: Flag<unknown>): boolean => !flag.hidden;
  const ownFlags = prepared.ownFlags.sorted();
  const parentFlags = prepared.allFlags.sorted().filter((flag) => !ownFlags.includes(flag));
  const globalFlags = parentFlags.filter(isVisible);
  if (path.length > 1) {
    text += `\nFlags:\n${flagTable(ownFlags.filter(isVisible))}`;
    if (globalFlags.length > 0) text += `\nGlobal Flags:\n${flagTable(globalFlags)}`;
  } else if (globalFlags.length > 0) {
    text += `\nFlags:\n${flagTable([...ownFlags, ...globalFlags].filter(isVisible).sort(byName))}`;
  }
  if (command.commands !== undefined) {
    text += `\nUse "${name} [command] --help" for more information about a command.\n`;
  }
  return text;
}

function helpText<Context>(path: CommandPath<Context>, prepared: PreparedCommand<Context>): string {
  const command = leafCommand(path);
  const long = prepared.body.long ?? command.long ?? command.short;
  const footer = path[0].footer;
  const usage = usageText(path, prepared);
  return `${long.trimEnd()}\n\n${usage}${footer === undefined ? "" : `${footer}\n`}`;
}
