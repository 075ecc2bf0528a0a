import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext } from "node:test";

/**
 * Creates an empty directory whose name starts with `quorate-NAME-`. It is removed after the test
 * `t`, or, without `t`, after the file's last test. Cleanup hooks run in the order in which they
 * were added, so this one runs before any that the caller adds later.
 */
export function temporaryDirectory(name: string, t?: TestContext): string {
  const path = mkdtempSync(join(tmpdir(), `quorate-${name}-`));
  const remove = (): void => rmSync(path, { recursive: true, force: true });
  if (t === undefined) after(remove);
  else t.after(remove);
  return path;
}
