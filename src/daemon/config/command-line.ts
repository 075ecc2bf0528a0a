// Parses the command line like Go's flag package, which etcd uses, with the same error messages.
// `-name` is equivalent to `--name`, and `--name value` to `--name=value`. Booleans take a value
// only after `=`. Parsing stops at the first positional argument.

import { ParseError, quote } from "../../cli/go-text.ts";
import { redactFlagValue } from "../../cli/redact.ts";
import type { ServerFlag } from "../../config/flag.ts";
import { FLAG_SECTIONS, type FlagValues, findFlag, IGNORED_FLAGS } from "../../config/flags.ts";
import { findRemovedFlag } from "./removed-flags.ts";

type ParsedLine =
  | { readonly kind: "parsed"; readonly rest: readonly string[] }
  | { readonly kind: "help" }
  | { readonly kind: "error"; readonly message: string };

interface FlagArgument {
  readonly name: string;
  readonly value: string | undefined;
}

export function parseCommandLine(words: readonly string[], values: FlagValues): ParsedLine {
  let index = 0;
  while (index < words.length) {
    const raw = words[index]!;
    if (raw[0] !== "-" || raw === "-") break;
    index++;
    if (raw === "--") break;
    const argument = parseFlagArgument(raw);
    if (argument === undefined) return { kind: "error", message: `bad flag syntax: ${raw}` };
    if (IGNORED_FLAGS.includes(argument.name)) continue;
    const flag = findFlag(argument.name);
    const kind = flag?.kind ?? findRemovedFlag(argument.name);
    if (kind === undefined) {
      if (argument.name === "help" || argument.name === "h") return { kind: "help" };
      return { kind: "error", message: `flag provided but not defined: -${argument.name}` };
    }
    let value = argument.value;
    if (value === undefined) {
      value = kind.isBoolean ? "true" : words[index++];
      if (value === undefined) {
        return { kind: "error", message: `flag needs an argument: -${argument.name}` };
      }
    }
    if (flag === undefined) values.removed.set(argument.name, value);
    const message = flag && trySetFlag(flag, value, values);
    if (message !== undefined) return { kind: "error", message };
  }
  return { kind: "parsed", rest: words.slice(index) };
}

function parseFlagArgument(raw: string): FlagArgument | undefined {
  const match = /^--?([^-=][^=]*)(?:=(.*))?$/s.exec(raw);
  return match === null ? undefined : { name: match[1]!, value: match[2] };
}

function trySetFlag(flag: ServerFlag, value: string, values: FlagValues): string | undefined {
  try {
    values.parse(flag, value);
    return undefined;
  } catch (error) {
    if (!(error instanceof ParseError)) throw error;
    return flag.kind.isBoolean
      ? `invalid boolean value ${quote(value)} for -${flag.name}: ${error.message}`
      : `invalid value ${quote(redactFlagValue(flag.name, value))} for flag -${flag.name}: ${error.message}`;
  }
}

/**
 * Removes a subcommand's own flag from `words`, so that only the member's flags remain. Returns the
 * value after `=`, or else the next word.
 */
export function takeFlag(words: string[], name: string): string | undefined {
  const at = words.findIndex((word) => parseFlagArgument(word)?.name === name);
  if (at === -1) return undefined;
  return parseFlagArgument(words.splice(at, 1)[0]!)!.value ?? words.splice(at, 1)[0] ?? "";
}

// Prints `etcd --help`, and the short usage after an invalid command line.

export const USAGE = `Usage:

  etcd [flags]
    Start an etcd server.

  etcd init [--timeout=1m] [--allow-existing] [flags]
    Create a cluster of the members that wait with --auto-join. Run it once, with a member's flags.
    Exits with 0 if it has created the cluster, 3 if one exists (0 with --allow-existing), and 1 on failure.

  etcd validate [flags]
    Check a configuration, with its files and certificates, without starting a server.
    With -w json, print the result as one JSON object.

  etcd validate --migration [flags]
    Also check whether the running etcd cluster can migrate, and how. Reads the ETCDCTL_* variables.

  etcd validate --rollback=VERSION [flags]
    Also check whether this member can go back to a release of etcd, such as 3.5.1.

  etcd --version
    Show the version of etcd.

  etcd -h | --help
    Show the help information about etcd.

  etcd --config-file FILE
    Read the configuration from a YAML or JSON file, ignoring flags and environment variables.
    A duration without a unit counts as nanoseconds.

Every flag can also be set as an environment variable, such as ETCD_MAX_WALS for --max-wals.

`;

export function helpText(): string {
  const sections = FLAG_SECTIONS.map(([title, flags]) => {
    const lines = flags.map((flag) => {
      return `  --${flag.name} '${flag.kind.format(flag.defaultValue)}'\n    ${flag.help}`;
    });
    return `\n${title}:\n${lines.join("\n")}\n`;
  });
  return sections.join("");
}
