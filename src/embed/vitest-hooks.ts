// Vitest exports its hooks from an ES module that `require` cannot load. We therefore import it
// with a top-level `await`, which completes before Vitest collects any test. The package's CommonJS
// build omits this module (see tools/bundle.ts).

export type Hook = (run: () => Promise<void> | void) => void;

export interface Hooks {
  readonly beforeAll: Hook;
  readonly afterAll: Hook;
  readonly beforeEach: Hook;
}

const MODULE_NAME = "vitest";

export const vitest: Hooks | undefined =
  process.env["VITEST"] === undefined ? undefined : ((await import(MODULE_NAME)) as Hooks);
