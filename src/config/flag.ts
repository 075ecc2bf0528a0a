// Defines a server flag: its name, value type, default and help text. One definition serves the
// command line (`--max-wals 3`), the environment (`ETCD_MAX_WALS=3`) and the configuration file
// (`max-wals: 3`).

import { formatDuration } from "../base/duration-text.ts";
import type { EtcdUrl } from "../base/urls.ts";
import { envNameOf } from "../cli/environment.ts";
import {
  ParseError,
  parseBool,
  parseDuration,
  parseInt64,
  parseUint64,
  quote,
} from "../cli/go-text.ts";
import { parseTypedDuration } from "../cli/typed-duration.ts";
import { formatGates, type GateSettings, parseGates } from "./feature-gates.ts";
import { parseUniqueUrls, urlTexts } from "./urls.ts";

interface FlagType<Value> {
  /** Go's type name, for errors in the configuration file. */
  readonly goType: string;
  /** True for booleans, which need no value: `--pre-vote`. */
  readonly isBoolean: boolean;
  /** @throws ParseError */
  readonly parse: (text: string, previous: Value) => Value;
  readonly format: (value: Value) => string;
}

/**
 * The first release of etcd with a feature, in each minor version that gained it, oldest first.
 * Later minor versions have it from the start. An empty list means that no release has it.
 */
export type FirstReleases = readonly string[];

export interface ServerFlag<Option = unknown> {
  readonly name: string;
  /**
   * Parses and formats values. `unknown` is safe, because `kind` receives only this flag's values.
   */
  readonly kind: FlagType<unknown>;
  readonly defaultValue: unknown;
  readonly help: string;
  /** Converts a parsed value to its `EtcdConfig` form. */
  readonly toOption: (value: unknown) => Option;
  readonly isOnlyInFiles: boolean;
  /** The releases of etcd that have the flag. */
  readonly since: FirstReleases;
  /** True if `etcdctl status` reports members whose values differ. */
  readonly isShared: boolean;
}

/** A flag that the member's components can read, because it is part of `MemberOptions`. */
export interface MemberFlag<Option> extends ServerFlag<Option> {
  /** Never set. It exists only so that `MemberFlagOptions` can select these flags by their type. */
  readonly isMemberOption?: true;
}

/**
 * Defines a flag. The optional `toOption` converts the parsed value to its `EtcdConfig` form. A
 * duration is first converted from nanoseconds to milliseconds.
 */
export function flag<Value>(
  name: string,
  kind: FlagType<Value>,
  defaultValue: NoInfer<Value>,
  help: string,
): ServerFlag<Value>;
export function flag<Value, Option>(
  name: string,
  kind: FlagType<Value>,
  defaultValue: NoInfer<Value>,
  help: string,
  toOption: (value: Value) => Option,
): ServerFlag<Option>;
export function flag<Value, Option>(
  name: string,
  kind: FlagType<Value>,
  defaultValue: Value,
  help: string,
  toOption?: (value: Value) => Option,
): ServerFlag<Option> {
  const convert = (given: unknown): Option => {
    const value = kind.goType === duration.goType ? (given as number) / 1e6 : given;
    return toOption === undefined ? (value as Option) : toOption(value as Value);
  };
  return {
    name,
    kind: kind as FlagType<unknown>,
    defaultValue,
    help,
    toOption: convert,
    isOnlyInFiles: false,
    since: ["3.4.0"],
    isShared: false,
  };
}

/** Marks a setting that exists only in configuration files. */
export function onlyInFiles<Option>(setting: ServerFlag<Option>): ServerFlag<Option> {
  return { ...setting, isOnlyInFiles: true };
}

/** Marks a flag that etcd 3.4.0 does not have, but later releases do. */
export function since<Option>(
  releases: FirstReleases,
  row: ServerFlag<Option>,
): ServerFlag<Option> {
  return { ...row, since: releases };
}

/** Marks a flag that no release of etcd has. */
export function quorateOnly<Option>(row: ServerFlag<Option>): ServerFlag<Option> {
  return since([], row);
}

/**
 * Marks a flag that should be the same on all members, because clients or Raft would otherwise
 * behave differently depending on which member they reach or which member leads. The value becomes
 * public, because /metrics exports it. Do not mark what describes a host or what an operator may
 * vary on purpose, such as paths, URLs, logging, backups and per-client limits.
 */
export function shared<Option>(row: ServerFlag<Option>): ServerFlag<Option> {
  return { ...row, isShared: true };
}

/** Returns a flag's environment variable, such as ETCD_MAX_WALS for max-wals. */
export function environmentName(flagName: string): string {
  return envNameOf("ETCD", flagName);
}

function flagType<Value>(
  goType: string,
  parse: (text: string, previous: Value) => Value,
  format: (value: Value) => string,
): FlagType<Value> {
  return { goType, isBoolean: goType === "bool", parse, format };
}

/**
 * Shortens parse errors to what Go's flag package reports: "parse error" or "value out of range".
 */
function withShortErrors<Value>(parse: (text: string) => Value): (text: string) => Value {
  return (text) => {
    try {
      return parse(text);
    } catch (error) {
      if (!(error instanceof ParseError)) throw error;
      const outOfRange = error.message.endsWith("value out of range");
      throw new ParseError(outOfRange ? "value out of range" : "parse error");
    }
  };
}

const formatInteger = (value: number): string => BigInt(value).toString();

export const text: FlagType<string> = flagType(
  "string",
  (value) => value,
  (value) => value,
);
export const bool: FlagType<boolean> = flagType("bool", withShortErrors(parseBool), String);
/** A duration in nanoseconds. */
export const duration: FlagType<number> = flagType(
  "time.Duration",
  withShortErrors(parseDuration),
  formatDuration,
);
/** A duration for a flag that etcd does not have. It may also be given as "1d" or "10 minutes". */
export const interval: FlagType<number> = { ...duration, parse: parseTypedDuration };
// As in Go, base 0 means that a prefix such as "0x" selects the base.
export const int: FlagType<number> = flagType(
  "int",
  withShortErrors((value) => Number(parseInt64(value, /* base */ 0))),
  formatInteger,
);
export const int64: FlagType<number> = { ...int, goType: "int64" };
export const uint: FlagType<number> = flagType(
  "uint",
  withShortErrors((value) => Number(parseUint64(value, /* base */ 0))),
  formatInteger,
);
export const uint64: FlagType<number> = { ...uint, goType: "uint64" };
export const uint32: FlagType<number> = flagType("uint32", parseUint32, formatInteger);

function parseUint32(value: string): number {
  const parsed = parseUint64(value, /* base */ 0);
  if (parsed > 0xffff_ffffn) {
    throw new ParseError(`strconv.ParseUint: parsing ${quote(value)}: value out of range`);
  }
  return Number(parsed);
}

/** A list of URLs. An empty list keeps the default, as in etcd: "" cannot disable a listener. */
export const urls: FlagType<readonly EtcdUrl[]> = flagType<readonly EtcdUrl[]>(
  "string",
  (list, previous) => (list === "" ? previous : parseUniqueUrls(list)),
  (value) => urlTexts(value).join(","),
);

/** A list of CORS origins: URLs, or "*". */
export const origins: FlagType<readonly string[]> = flagType<readonly string[]>(
  "string",
  (list) => (list === "*" ? ["*"] : urlTexts(parseUniqueUrls(list))),
  (value) => value.join(","),
);

export const list: FlagType<readonly string[]> = flagType<readonly string[]>(
  "[]string",
  (value) => value.split(","),
  (value) => value.join(","),
);

export const sortedList: FlagType<readonly string[]> = {
  ...list,
  parse: (value) => [...new Set(value.split(","))].sort(),
};

/** Like `sortedList`, but a configuration file gives it as one comma-separated string. */
export const sortedListFromString: FlagType<readonly string[]> = {
  ...sortedList,
  goType: "string",
};

export const gates: FlagType<GateSettings> = flagType("string", parseGates, formatGates);

/** A string validated by `check`, which throws a ParseError if it is invalid. */
export function validatedText(check: (value: string) => unknown): FlagType<string> {
  return flagType<string>(
    "string",
    (value) => {
      check(value);
      return value;
    },
    (value) => value,
  );
}

/** An enum: exactly one of `words`. */
export function choice<Word extends string>(...words: readonly Word[]): FlagType<Word> {
  return flagType<Word>(
    "string",
    (value) => {
      const word = words.find((candidate) => candidate === value);
      if (word === undefined) throw new ParseError("invalid value");
      return word;
    },
    (value) => value,
  );
}

/** A comma-separated list of `words`. The error names the first invalid entry. */
export function choices(...words: readonly string[]): FlagType<readonly string[]> {
  return flagType<readonly string[]>(
    "string",
    (value) => {
      const chosen = value.split(",");
      const invalid = chosen.find((candidate) => !words.includes(candidate));
      if (invalid !== undefined) throw new ParseError(`invalid value ${quote(invalid)}`);
      return chosen.sort();
    },
    (value) => value.join(","),
  );
}

/** Exactly one of `words`, or undefined if the flag is not set. */
export function oneOf<Word extends string>(...words: readonly Word[]): FlagType<Word | undefined> {
  return flagType<Word | undefined>(
    "string",
    (value) => {
      const word = words.find((candidate) => candidate === value);
      if (word === undefined) throw new ParseError(`must be ${words.join(" or ")}`);
      return word;
    },
    (value) => value ?? "",
  );
}
