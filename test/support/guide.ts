// Extracts the code blocks of a guide, so that tests run exactly what the guide prints.

import assert from "node:assert/strict";
import { readTextFile } from "./repository.ts";

/**
 * Returns the concatenated code blocks between a heading of docs/guides/NAME.md and the next one.
 * A shell script exits after a block that fails, which `set -e` does not ensure for an `&&` chain.
 * @throws AssertionError if that section has no block in `language`
 */
export function guideCode(name: string, heading: string, language = "sh"): string {
  const sections = readTextFile(`docs/guides/${name}.md`).text.split(/^##+ /m);
  const section = sections.find((text) => text.startsWith(`${heading}\n`)) ?? "";
  const blocks = [...section.matchAll(RegExp(`\`\`\`${language}\n(.*?)\`\`\``, "gs"))];
  assert.ok(blocks.length > 0, `${name}.md has no ${language} block under "${heading}"`);
  return blocks.map(([, block]) => block).join(language === "sh" ? "[ $? = 0 ] || exit 1\n" : "");
}
