// Access to files embedded in a single-executable release binary (tools/release.ts).

type Sea = typeof import("node:sea");

/**
 * Reports whether this is a Node.js single executable application. Other runtimes may lack
 * node:sea.
 */
export function isSingleExecutable(): boolean {
  return (process.getBuiltinModule("node:sea") as Sea | undefined)?.isSea() === true;
}

/** Returns an embedded file's content, or undefined when not running from a release binary. */
export function embeddedFile(name: string): Uint8Array | undefined {
  if (!isSingleExecutable()) return undefined;
  return new Uint8Array(process.getBuiltinModule("node:sea").getRawAsset(name) as ArrayBuffer);
}
