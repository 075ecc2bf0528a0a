import assert from "node:assert/strict";
import { test } from "node:test";
import { evaluateRecovery, type Put } from "./recovery.ts";
import { formatValue, rowsFor } from "./rows.ts";

const NEVER = Number.POSITIVE_INFINITY;
const TIMEOUT = { latencyMs: 2000, member: "", error: "deadline exceeded" };

/**
 * Evaluates a fault of member 0 that lasts from 0 to 10 s, with a request every 10 ms. `change`
 * returns how a request that is sent at or after 0 differs from a normal one.
 */
function evaluate(change: (sentMs: number, member: string) => Partial<Put> | false) {
  const puts = Array.from({ length: 1500 }, (_, at): Put => {
    const [sentUnixMs, member] = [10 * at - 2000, String(at % 3)];
    const normal = { sentUnixMs, latencyMs: 4, member, error: "" };
    return { ...normal, ...(sentUnixMs >= 0 && change(sentUnixMs, member)) };
  });
  const recovery = evaluateRecovery(puts, { startUnixMs: 0, endUnixMs: 10_000, member: "0" });
  return [recovery.failed, recovery.errorsEndSeconds, recovery.latencyNormalSeconds];
}

test("errors end when the last request fails, not when it is sent", () => {
  assert.deepEqual(
    evaluate((ms) => ms <= 1500 && TIMEOUT),
    [151, 3.5, 1.5],
  );
});

test("a member that keeps failing its share is not a recovery, even if the others are fast", () => {
  assert.deepEqual(
    evaluate((ms, member) => ms < 8000 && member === "0" && TIMEOUT),
    [267, NEVER, 0],
  );
});

test("only the latency through healthy members counts, and a relapse postpones the recovery", () => {
  const slow = { latencyMs: 300 };
  assert.deepEqual(
    evaluate((_, member) => member === "0" && slow),
    [0, 0, 0],
  );
  assert.deepEqual(
    evaluate((ms) => (ms < 1000 || (ms > 4000 && ms < 5050)) && slow),
    [0, 0, 5],
  );
  assert.deepEqual(
    evaluate((ms) => ms < 9000 && slow),
    [0, 0, NEVER],
  );
});

test("not recovering is spelled out, and misses the target unless etcd does not recover either", () => {
  assert.equal(formatValue(NEVER, "s"), "not during the fault");
  const misses = (stock: number, quorate: number) =>
    rowsFor("Fault")("errors end", "s", { stock, quorate }, { maxExcess: 0.5 }).missesTarget;
  assert.deepEqual(
    [misses(1, 1.4), misses(1, 1.6), misses(1, NEVER), misses(NEVER, NEVER)],
    [false, true, true, false],
  );
});
