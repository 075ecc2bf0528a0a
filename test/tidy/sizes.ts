// The line length limit. The formatter wraps code but not comments, so it is checked here.

import { isGenerated, type SourceFile, type Violation } from "./source-file.ts";

const LINE_CHARACTERS_MAX = 100;

export function checkSizes(file: SourceFile): Violation[] {
  if (isGenerated(file.path)) return [];
  const code = file.code.split("\n");
  return file.text.split("\n").flatMap((line, at) => {
    if (line.length <= LINE_CHARACTERS_MAX || !isCodeTooLong(line, code[at]!)) return [];
    const what = `${line.length} characters, more than ${LINE_CHARACTERS_MAX}`;
    return [{ path: file.path, line: at + 1, what }];
  });
}

/**
 * Comments and code must be wrapped; a single long string or regular expression may exceed the
 * limit.
 */
function isCodeTooLong(line: string, code: string): boolean {
  const isComment = code.trim() === "" && /^\s*(\/\/|\/?\*)/.test(line);
  if (isComment) return true;
  const withoutTexts = code
    .replace(/(["'])\s*\1/g, "")
    .replace(/\s+$/, "")
    .replace(/\s{2,}/g, "");
  return withoutTexts.length > LINE_CHARACTERS_MAX;
}
