// Measures work deterministically, as V8 block coverage counts (functions, loop bodies and
// branches) and bytes copied. Unlike time, both are nearly unaffected by load on the host.
//
// Importing this module slows down the whole process, so tests that share one must not use it.

import { Session } from "node:inspector";

interface Work {
  /** Functions, loop bodies and branches entered. */
  readonly steps: number;
  readonly copiedBytes: number;
}

interface Range {
  readonly count: number;
}

interface Coverage {
  readonly result: readonly {
    readonly url: string;
    readonly functions: readonly { readonly ranges: readonly Range[] }[];
  }[];
}

/** Our source, and the `ws` package. */
const MEASURED_FOLDERS = ["src", "node_modules/ws"].map(
  (path) => new URL(`../../../${path}/`, import.meta.url),
);

/** V8 counts blocks only in functions that it compiles after this call. */
const session = new Session();
session.connect();
session.post("Profiler.enable");
session.post("Profiler.startPreciseCoverage", { callCount: true, detailed: true });

/** Returns the work that the process does until `run` has settled. */
export async function workOf(run: () => Promise<void>): Promise<Work> {
  takeSteps();
  const copies = new CopyCount();
  try {
    await run();
  } finally {
    copies.end();
  }
  return { steps: takeSteps(), copiedBytes: copies.bytes };
}

/** Returns the steps since the last call. */
function takeSteps(): number {
  let steps = 0;
  session.post("Profiler.takePreciseCoverage", (_error, coverage) => {
    for (const { url, functions } of (coverage as unknown as Coverage).result) {
      if (!MEASURED_FOLDERS.some(({ href }) => url.startsWith(href))) continue;
      for (const { ranges } of functions) for (const { count } of ranges) steps += count;
    }
  });
  return steps;
}

/** Counts the bytes that pass through the functions that copy. */
class CopyCount {
  bytes = 0;
  readonly #undo: (() => void)[] = [];

  constructor() {
    this.#watch(Buffer, "concat", (result) => result.length);
    this.#watch(Uint8Array.prototype, "slice", (result) => result.length);
    this.#watch(Uint8Array.prototype, "set", (_, from) => (from as Uint8Array).length);
    this.#watch(Buffer.prototype, "copy", (result) => Number(result));
  }

  end(): void {
    for (const undo of this.#undo) undo();
  }

  #watch(owner: object, name: string, count: (result: Uint8Array, first: unknown) => number): void {
    const methods = owner as Record<string, (...args: unknown[]) => unknown>;
    const original = methods[name]!;
    const isOwn = Object.hasOwn(owner, name);
    const note = (result: unknown, first: unknown): void => {
      this.bytes += count(result as Uint8Array, first);
    };
    methods[name] = function (...args) {
      const result = original.apply(this, args);
      note(result, args[0]);
      return result;
    };
    this.#undo.push(() => {
      if (isOwn) methods[name] = original;
      else delete methods[name];
    });
  }
}
