// Finds references in documentation and comments to files or symbols that do not exist. Each check
// returns one "path:line: message" string per broken reference.

import { posix } from "node:path";
import type { TextFile } from "../support/repository.ts";

interface Tree {
  /** Paths of files and folders, relative to the repository root. */
  readonly paths: ReadonlySet<string>;
  /** Every word that occurs in the sources. */
  readonly words: ReadonlySet<string>;
}

const CODE = /`([^`\n]+)`/g;
/** A link or image without a URL scheme. */
const LINK = /\]\((?!\w+:)([^)#\s]*)(?:#([^)\s]+))?\)/g;
const PATH = /^(?:\.\/)?[\w.-]+(?:\/[\w.*-]+)+\/?$/;
/** Only camelCase names count as symbols, because other words may be prose or commands. */
const SYMBOL = /^[A-Za-z]\w*[a-z][A-Z]\w*(?:\.\w+)*(?:\(\))?$/;
/** An unquoted file name. Quoted ones are import specifiers or examples. */
const FILE_NAME = /(?<![\w./"'`*-])(?:[a-z0-9-]+\/)*[a-z0-9.-]+\.ts\b(?!["'`])/g;

/** Reports each match of the global `pattern` for which `describe` returns a message. */
export function report(
  { path, text }: TextFile,
  pattern: RegExp,
  describe: (match: RegExpMatchArray) => string | undefined,
): string[] {
  return [...text.matchAll(pattern)].flatMap((match) => {
    const message = describe(match);
    if (message === undefined) return [];
    return [`${path}:${text.slice(0, match.index).split("\n").length}: ${message}`];
  });
}

/** Checks the inline code of a Markdown page. Fenced code blocks are ignored. */
export function checkPage({ path, text }: TextFile, tree: Tree): string[] {
  return report({ path, text: withoutBlocks(text) }, CODE, ([, code = ""]) =>
    PATH.test(code) ? checkPath(code, tree) : checkSymbol(code, tree),
  );
}

/** A path is relative to the root or to src/, and may omit the extension. */
function checkPath(code: string, { paths }: Tree): string | undefined {
  const exists = (path: string) => paths.has(path) || paths.has(`src/${path}`);
  const name = code.replace(/^\.\//, "").replace(/\/$/, "");
  if (!exists(name.split("/")[0]!) || name.includes("*")) return undefined;
  if (exists(name) || (!code.endsWith("/") && exists(`${name}.ts`))) return undefined;
  return `${code} does not exist`;
}

function checkSymbol(code: string, { words }: Tree): string | undefined {
  if (!SYMBOL.test(code)) return undefined;
  const missing = code.match(/\w+/g)!.find((word) => !words.has(word));
  return missing === undefined ? undefined : `${missing} is not in the sources`;
}

/** Returns the repository paths that a page links to, each with its anchor or "". */
export function linksOf({ path, text }: TextFile): { target: string; anchor: string }[] {
  return [...withoutBlocks(text).matchAll(LINK)].map((match) => resolveLink(path, match));
}

/** Checks that the relative links and images of a page exist, including their anchors. */
export function checkLinks(
  { path, text }: TextFile,
  paths: ReadonlySet<string>,
  pages: readonly TextFile[],
): string[] {
  return report({ path, text: withoutBlocks(text) }, LINK, (match) => {
    const { target, anchor } = resolveLink(path, match);
    if (!paths.has(target)) return `${target} does not exist`;
    const page = pages.find((one) => one.path === target);
    if (anchor === "" || page === undefined || anchorsOf(page).includes(anchor)) return undefined;
    return `${target} has no heading #${anchor}`;
  });
}

function resolveLink(from: string, [, file = "", anchor = ""]: RegExpMatchArray) {
  const target = file === "" ? from : posix.join(posix.dirname(from), file).replace(/\/$/, "");
  return { target, anchor };
}

/** Returns the anchors that GitHub generates for the headings of a page. */
export function anchorsOf({ text }: TextFile): string[] {
  return [...withoutBlocks(text).matchAll(/^#+ (.*)/gm)].map(([, heading = ""]) =>
    heading
      .toLowerCase()
      .replace(/[^\w -]/g, "")
      .replaceAll(" ", "-"),
  );
}

/** Replaces fenced code blocks with spaces, which preserves line numbers. */
function withoutBlocks(text: string): string {
  return text.replace(/^ *```.*?^ *```/gms, (block) => block.replace(/[^\n]/g, " "));
}

/**
 * Checks the files that comments mention by name or path suffix. A comment that refers to its own
 * file is reported too, because it is usually left over from a merge of two files.
 */
export function checkFileNames(file: TextFile, paths: readonly string[]): string[] {
  return report(file, FILE_NAME, ([name]) => {
    const matches = (path: string) => path === name || path.endsWith(`/${name}`);
    if (file.path.startsWith("src/") && matches(file.path)) return `${name} is this file`;
    return paths.some(matches) ? undefined : `${name} does not exist`;
  });
}
