// Vitest exports its hooks from an ES module that cannot be required, so we import it before any
// test is collected. The package's CommonJS build omits this module (see tools/bundle.ts).

export type Hook = (run: () => Promise<void> | void) => void;

export interface Hooks {
  readonly beforeAll: Hook;
  readonly afterAll: Hook;
  readonly beforeEach: Hook;
}

const NAME = "vitest";

export const vitest: Hooks | undefined =
  process.env["VITEST"] === undefined ? undefined : ((await import(NAME)) as Hooks);
