import assert from "node:assert/strict";
import { attempt, type Task, TaskScope } from "../../src/io/task.ts";

const TIMEOUT_MS = 60_000;

interface EventLoop {
  runUntil(condition: () => boolean, limitMs: number): boolean;
}

/**
 * Runs a task to its end and returns its result. Without `world`, the task must end synchronously.
 * @throws what the task throws
 */
export function runTask<T>(task: Task<T>, world?: EventLoop): T {
  const results: (T | Error)[] = [];
  startTask(task, (result) => results.push(result));
  world?.runUntil(() => results.length > 0, TIMEOUT_MS);
  assert.equal(results.length, 1, "the task has not ended");
  if (results[0] instanceof Error) throw results[0];
  return results[0] as T;
}

/** Starts a task, and calls `done` with its result or its error. */
export function startTask<T>(task: Task<T>, done: (result: T | Error) => void): void {
  function* run(): Task {
    done(yield* attempt(task));
  }
  new TaskScope().spawn("test", run());
}
