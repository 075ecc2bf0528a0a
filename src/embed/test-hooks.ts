// Finds the hooks of the current test runner. Jest, Mocha and Vitest (with `globals`) define them
// as global functions; node:test, and Vitest without `globals`, export them from modules.

import { type Hook, type Hooks, vitest } from "./vitest-hooks.ts";

type Globals = Partial<Record<"beforeAll" | "afterAll" | "beforeEach" | "before" | "after", Hook>>;

export function findHooks(): Hooks {
  const globals = globalThis as Globals;
  const beforeAll = globals.beforeAll ?? globals.before;
  const afterAll = globals.afterAll ?? globals.after;
  const { beforeEach } = globals;
  if (beforeAll !== undefined && afterAll !== undefined && beforeEach !== undefined) {
    return { beforeAll, afterAll, beforeEach };
  }
  if (vitest !== undefined) return vitest;
  const runner = process.getBuiltinModule("node:test");
  return { beforeAll: runner.before, afterAll: runner.after, beforeEach: runner.beforeEach };
}
