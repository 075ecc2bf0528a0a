// Code that is banned in some folders or everywhere: direct access to time, files and sockets,
// `await` in synchronous layers, type escapes, skipped tests, and leftover notes.

import {
  isGenerated,
  isTest,
  matches,
  type SourceFile,
  type Violation,
  violation,
} from "./source-file.ts";

export function checkBans(file: SourceFile): Violation[] {
  const always = [...checkTypes(file), ...checkText(file)];
  if (!file.path.startsWith("src/")) return [...always, ...checkTests(file)];
  if (isTest(file.path)) return [...always, ...checkTests(file)];
  return [
    ...always,
    ...checkDoors(file),
    ...checkSynchronous(file),
    ...checkExports(file),
    ...checkSpreads(file),
  ];
}

const DOORS = [
  "src/io/",
  "src/net/",
  "src/cli/",
  "src/console/",
  "src/daemon/",
  "src/proxy/",
  "src/embed/",
  "src/cmd/",
];

/**
 * Code reaches time, randomness, files and sockets through io/; only net/ and cmd/ may use them
 * directly.
 */
function checkDoors(file: SourceFile): Violation[] {
  if (DOORS.some((folder) => file.path.startsWith(folder))) return [];
  return [
    ...matches(
      file,
      /(?<![.\w])(?:Date|performance|setTimeout|setInterval|setImmediate|queueMicrotask)\b(?!\s*:)/g,
      "time comes from the Clock",
    ),
    ...matches(
      file,
      /\bMath\.random\b|\bcrypto\.random\w*|\b(?:randomBytes|randomUUID|randomInt|getRandomValues)\b/g,
      "chance comes from Random",
    ),
    ...importsNode(file),
  ];
}

const MODULES =
  "fs|fs/promises|net|http|https|http2|tls|dns|dns/promises|child_process|dgram|timers";

function importsNode(file: SourceFile): Violation[] {
  // Strings are blank in `code`, so match the text where the code has an import.
  const inText = new RegExp(
    `\\b(?:from|import\\(?|import)\\s*["'](?:node:)?(?:${MODULES})["']`,
    "g",
  );
  return [...file.text.matchAll(inText)]
    .filter((match) => /^(?:from|import)/.test(file.code.slice(match.index)))
    .map((match) => ({
      path: file.path,
      line: file.text.slice(0, match.index).split("\n").length,
      what: "the world comes in through io/",
    }));
}

const SYNCHRONOUS = ["src/raft/", "src/state/", "src/storage/bolt/"];

/** In synchronous code, what a function has checked at its start still holds at its end. */
function checkSynchronous(file: SourceFile): Violation[] {
  if (!SYNCHRONOUS.some((folder) => file.path.startsWith(folder))) return [];
  return matches(file, /(?<![.\w])(?:async|await|Promise)\b(?!\s*:)/g, "nothing waits here");
}

/** Calls that take any number of arguments, and to which a whole list is often passed. */
const TAKES_MANY = /(?:\bMath\.(?:max|min)|\.(?:push|unshift|splice|concat|fromCharCode|of))$/;

/** Each argument takes room on the stack, so a spread of a long list throws a RangeError. */
function checkSpreads(file: SourceFile): Violation[] {
  return [...file.code.matchAll(/\.\.\./g)]
    .filter(({ index }) => TAKES_MANY.test(callAround(file.code, index)))
    .map(({ index }) => violation(file, index, "a long list overflows the stack: base/lists.ts"));
}

/** Returns the code before the bracket that encloses a position, or "" unless it is a round one. */
function callAround(code: string, position: number): string {
  let depth = 0;
  for (let at = position - 1; at >= 0; at--) {
    if (")]}".includes(code[at]!)) depth++;
    else if ("([{".includes(code[at]!) && depth-- === 0) {
      return code[at] === "(" ? code.slice(Math.max(0, at - 20), at) : "";
    }
  }
  return "";
}

/** The only files that may re-export names: the exports of `package.json`, and generated ones. */
const FRONT_DOORS = [
  "src/cmd/etcd/bundle.ts",
  "src/client/index.ts",
  ...["client", "index", "program"].map((name) => `src/embed/${name}.ts`),
];

function checkExports(file: SourceFile): Violation[] {
  if (FRONT_DOORS.includes(file.path) || isGenerated(file.path)) return [];
  return [
    ...matches(file, /^export\s+default\b/gm, "exports have names"),
    ...matches(file, /^export\s+(?:type\s+)?(?:\*|\{[^}]*\}\s*from)/gm, "no re-exports"),
    ...matches(file, /\b(?:WeakRef|FinalizationRegistry)\b/g, "the garbage collector is no clock"),
  ];
}

function checkTypes(file: SourceFile): Violation[] {
  return isGenerated(file.path)
    ? []
    : matches(file, /\bas\s+any\b|[:<,|&]\s*any\b(?=\s*[;,)>=|&[\]{}])/g, "any is a hole");
}

function checkTests(file: SourceFile): Violation[] {
  const call = /\b(?:test|it|describe|suite)\.(?:only|skip|todo)\b/g;
  const option = /\{[^{}]*\b(?:only|skip|todo):\s*(?:true|"|')/g;
  return [
    ...matches(file, call, "tests run, all of them"),
    ...matches(file, option, "tests run, all of them"),
  ];
}

/**
 * Applies to comments as well. The words are assembled, so that this file does not contain them.
 */
const NOTES = new RegExp(`\\b(?:TO${"DO"}|FIX${"ME"}|X${"XX"})\\b`, "g");
const SUPPRESSIONS = new RegExp(`@ts-(?:ig${"nore"}|no${"check"}|expect-err${"or"})`, "g");
/** Paths that only exist on one machine: home and working directories. */
const PLACES = new RegExp(`(?<![\\w.])/(?:ho${"me"}|ro${"ot"}|Us${"ers"}|wo${"rk"})/\\w`, "g");

/** Checks any text file of the repository, whatever its language. */
export function checkText(file: Pick<SourceFile, "path" | "text">): Violation[] {
  const rules: readonly (readonly [RegExp, string])[] = [
    [NOTES, "do it, or write an issue"],
    [SUPPRESSIONS, "the compiler is right"],
    [PLACES, "a path of one machine"],
  ];
  return rules.flatMap(([pattern, what]) =>
    [...file.text.matchAll(pattern)].map((match) => ({
      path: file.path,
      line: file.text.slice(0, match.index).split("\n").length,
      what,
    })),
  );
}

/** If a lock file names hosts, every user's npm downloads from them. */
export function checkLockFile(path: string, text: string): Violation[] {
  return [
    ...text.matchAll(
      /"resolved": "(?!packages\/)|https?:\/\/[^"]*(?:registry|npmjs|yarnpkg)[^"]*/g,
    ),
  ].map((match) => ({
    path,
    line: text.slice(0, match.index).split("\n").length,
    what: "packages come from whatever registry npm is set to",
  }));
}
