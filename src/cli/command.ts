// A command tree that is compatible with cobra, the library behind etcd's command-line tools.
//
// As in cobra, flags may appear before, between and after command names, a command group prints its
// help when run without a subcommand, and a misspelled command gets suggestions.
//
//     command-line words ──findCommand──► CommandPath ──load──► CommandBody
//                        ──parse flags──► run(context, args)
//
// To keep startup fast, the tree holds only the metadata needed for command listings. A command's
// flags and implementation (its `CommandBody`) are imported when it runs.

import { byName, type Flag, FlagSet } from "./flag-set.ts";

export interface CommandGroup {
  readonly id: string;
  readonly title: string;
}

export interface CommandBody<Context> {
  /** The description in the help output. Defaults to the command's `short` text. */
  readonly long?: string;
  readonly example?: string;
  /**
   * Returns a one-line error if the arguments or flags are invalid. The usage is printed after it.
   */
  readonly validate?: (args: readonly string[], flags: FlagSet) => string | undefined;
  /**
   * The exit code for usage errors. The default is 1, so a command that uses exit code 1 for
   * something else must choose a different code here.
   */
  readonly usageExitCode?: number;
  /** Shell completion candidates for the arguments. By default, file names are completed. */
  readonly completions?: readonly string[];
  /** Defines the flags. Returns the function that runs the command. */
  prepare(flags: FlagSet): (context: Context, args: string[]) => Promise<void>;
}

export interface Command<Context> {
  readonly name: string;
  /** Shown after the name in the usage: `[options] <key>`. */
  readonly arguments?: string;
  readonly short: string;
  /** The text that command listings show instead of `short`. */
  readonly listingText?: string;
  readonly long?: string;
  readonly aliases?: readonly string[];
  /** The ID of the `CommandGroup` under which the help lists this command. */
  readonly group?: string;
  readonly hidden?: boolean;
  /**
   * If true, this command cannot be abbreviated. Set it on a command that Quorate adds, so that
   * abbreviations of etcd's commands stay unambiguous.
   */
  readonly noAbbreviation?: boolean;
  /** Maximum edit distance at which this command is suggested for a misspelled word. */
  readonly suggestionDistance?: number;
  /** Flags shared by this command and all its subcommands. */
  readonly persistentFlags?: FlagSet;
  /** The subcommands, if any. */
  readonly commands?: readonly Command<Context>[];
  /** The headings under which the help lists the subcommands. Only used on the root. */
  readonly groups?: readonly CommandGroup[];
  /** The last line of every help page. Only used on the root. */
  readonly footer?: string;
  readonly omitFlagsInUsage?: boolean;
  readonly load?: () => Promise<CommandBody<Context>>;
}

/** A command with its parents, root first. */
export type CommandPath<Context> = readonly [Command<Context>, ...Command<Context>[]];

export function leafCommand<Context>(path: CommandPath<Context>): Command<Context> {
  return path[path.length - 1]!;
}

/** Returns the persistent flags along `path`, which are known without loading the command. */
export function inheritedFlags<Context>(path: CommandPath<Context>): FlagSet {
  const flags = new FlagSet();
  for (let i = path.length - 1; i >= 0; i--) {
    const persistentFlags = path[i]!.persistentFlags;
    if (persistentFlags !== undefined) flags.addAll(persistentFlags);
  }
  return flags;
}

function takesNextWord(word: string, flags: FlagSet): boolean {
  if (word.includes("=")) return false;
  let flag: Flag<unknown> | undefined;
  if (word.startsWith("--")) {
    if (word.length <= 2) return false;
    flag = flags.lookup(word.slice(2));
  } else {
    // A combined shorthand such as `-abc` never consumes the next word.
    if (word.length !== 2) return false;
    flag = flags.lookupShort(word[1]!);
  }
  // A flag with an empty `valueIfOmitted` takes a value. An unknown flag is assumed to take one.
  return flag === undefined || flag.valueIfOmitted === "";
}

/** Returns the index of the first word that is neither a flag nor a flag's value, or -1. */
export function firstPositional(words: readonly string[], flags: FlagSet): number {
  for (let i = 0; i < words.length; i++) {
    const word = words[i]!;
    if (word === "--") return -1;
    if (word[0] === "-" && word.length > 1) {
      if (takesNextWord(word, flags)) i++;
    } else if (word !== "") return i;
  }
  return -1;
}

/** Reports whether `word` resolves to the root's `help` command. */
export function isHelp<Context>(root: Command<Context>, word: string): boolean {
  return findChild(subcommands([root]), word) === helpCommand;
}

/** Finds a command by name, alias or unambiguous prefix, as etcdctl does. */
function findChild<Context>(
  commands: readonly Command<Context>[],
  name: string,
): Command<Context> | undefined {
  const exact = commands.find((command) => nameAndAliases(command).includes(name));
  if (exact !== undefined) return exact;
  const matches = commands.filter(
    (command) =>
      command.noAbbreviation !== true &&
      nameAndAliases(command).some((full) => full.startsWith(name)),
  );
  return matches.length === 1 ? matches[0] : undefined;
}

function subcommands<Context>(path: CommandPath<Context>): Command<Context>[] {
  const { commands = [] } = leafCommand(path);
  return path.length === 1 ? [...commands, helpCommand] : [...commands];
}

function nameAndAliases<Context>({ name, aliases = [] }: Command<Context>): readonly string[] {
  return [name, ...aliases];
}

export function findCommand<Context>(
  root: Command<Context>,
  words: readonly string[],
): { path: CommandPath<Context>; rest: readonly string[] } {
  let path: CommandPath<Context> = [root];
  let rest = words;
  for (;;) {
    const flags = inheritedFlags(path);
    flags.boolean("help", false, "", { short: "h" });
    const at = firstPositional(rest, flags);
    const next = at < 0 ? undefined : findChild(subcommands(path), rest[at]!);
    // `help` is left in `rest`, because execute.ts handles it separately (see `isHelp`).
    if (next === undefined || next === helpCommand) return { path, rest };
    path = [...path, next];
    rest = [...rest.slice(0, at), ...rest.slice(at + 1)];
  }
}

/** Returns the full name of the selected command, such as `lease grant`, or "" for the root. */
export function commandName<Context>(root: Command<Context>, words: readonly string[]): string {
  const [, ...commands] = findCommand(root, words).path;
  return commands.map(({ name }) => name).join(" ");
}

/**
 * A loaded command. `ownFlags` holds the command's own flags and `--help`. `allFlags` also includes
 * the flags that the command inherits from its parents.
 */
export interface PreparedCommand<Context> {
  readonly body: CommandBody<Context>;
  readonly ownFlags: FlagSet;
  readonly allFlags: FlagSet;
  readonly run: (context: Context, args: string[]) => Promise<void>;
}

/** The body of a command that only groups subcommands. */
const groupBody: CommandBody<unknown> = {
  prepare: () => () => Promise.resolve(),
};

export async function prepare<Context>(
  path: CommandPath<Context>,
): Promise<PreparedCommand<Context>> {
  const command = leafCommand(path);
  const body = command.load === undefined ? groupBody : await command.load();
  const ownFlags = new FlagSet();
  const parentFlags = inheritedFlags(path);
  const run = body.prepare(ownFlags);
  // The root's persistent flags always count as inherited, even for the root itself.
  if (command.persistentFlags !== undefined && path.length > 1)
    ownFlags.addAll(command.persistentFlags);
  ownFlags.boolean("help", false, `help for ${command.name}`, { short: "h" });
  const allFlags = new FlagSet();
  allFlags.addAll(ownFlags);
  allFlags.addAll(parentFlags);
  return { body, ownFlags, allFlags, run };
}

/** The `help` command, which every root has. */
export const helpCommand: Command<unknown> = {
  name: "help",
  arguments: "[command]",
  short: "Help about any command",
  long: "Shows the help of a command: `help [path to command]`.",
  load: () => Promise.resolve(groupBody),
};

/** Returns the visible subcommands sorted by name, including `help` at the root. */
export function visibleCommands<Context>(path: CommandPath<Context>): Command<Context>[] {
  return subcommands(path)
    .filter((command) => command.hidden !== true)
    .sort(byName);
}
