// Finds references in documentation and comments to files or symbols that do not exist. Each check
// returns one "path:line: message" string per broken reference.

import type { TextFile } from "../support/repository.ts";

interface Tree {
  /** Paths of files and folders, relative to the repository root. */
  readonly paths: ReadonlySet<string>;
  /** Every word that occurs in the sources. */
  readonly words: ReadonlySet<string>;
}

const CODE = /`([^`\n]+)`/g;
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
  const prose = text.replace(/^```.*?^```/gms, (block) => block.replace(/[^\n]/g, " "));
  return report({ path, text: prose }, CODE, ([, code = ""]) =>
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

/**
 * Checks tables whose last two columns name functions and files: each function must be defined in
 * one of its row's files. `textOf` returns the text of a file in src/, if it exists.
 */
export function checkSteps(
  { path, text }: TextFile,
  textOf: (name: string) => string | undefined,
): string[] {
  return text.split("\n").flatMap((row, index) => {
    const [files = [], names = []] = row
      .split("|")
      .slice(1, -1)
      .reverse()
      .map((cell) => [...cell.matchAll(CODE)].map((match) => match[1]!));
    const texts = files.map(textOf).filter((source) => source !== undefined);
    if (texts.length === 0 || texts.length !== files.length) return [];
    return names
      .filter((name) => !texts.some((source) => defines(source, name)))
      .map((name) => `${path}:${index + 1}: ${name} is not in ${files.join(" or ")}`);
  });
}

function defines(text: string, name: string): boolean {
  const [owner, method] = name.split(".");
  if (method === undefined) return new RegExp(`function\\*? ${name}\\b`).test(text);
  const hasClass = new RegExp(`class ${owner}\\b`).test(text);
  return hasClass && new RegExp(`^  (?:[a-z]+ )*${method}(?:\\(|\\b.* =)`, "m").test(text);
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
