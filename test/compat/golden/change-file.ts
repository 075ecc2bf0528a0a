// File changes that a transcript makes between its steps, such as `do: copy abs.db good.db`.

import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

/**
 * - `copy FROM TO`
 * - `fill FILE TEXT TIMES`: writes a file of repeated text
 * - `flip FROM TO OFFSET`: copies, with all bits of one byte inverted; a negative offset counts
 *   from the end
 * - `cut FROM TO BYTES`: copies without the last bytes
 */
export function changeFile(directory: string, verb: string, words: readonly string[]): void {
  const [from = "", second = "", third = ""] = words;
  const source = join(directory, from);
  const target = join(directory, second);
  if (verb === "copy") copyFileSync(source, target);
  else if (verb === "fill") writeFileSync(source, second.repeat(Number(third)));
  else if (verb === "flip") {
    const bytes = readFileSync(source);
    const at = Number(third) < 0 ? bytes.length + Number(third) : Number(third);
    bytes[at] = bytes[at]! ^ 0xff;
    writeFileSync(target, bytes);
  } else if (verb === "cut") {
    writeFileSync(target, readFileSync(source).subarray(0, -Number(third)));
  } else throw new Error(`unknown directive: ${verb}`);
}
