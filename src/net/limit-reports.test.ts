import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { silentLogger } from "../base/log.ts";
import { Errors } from "../wire/errors.ts";
import { Code, RpcError } from "../wire/status.ts";
import { LimitReports } from "./limit-reports.ts";

test("each kind of rejection is logged once a minute, without sizes or keys", () => {
  const clock = new ManualClock();
  const logged: unknown[] = [];
  const reports = new LimitReports({
    clock,
    log: { ...silentLogger, warn: (_, fields) => logged.push(fields) },
  });
  const reject = (): void => {
    for (let count = 0; count < 100; count++) {
      const message = `etcdserver: quota of prefix "secret${count}" exceeded`;
      reports.recordError("Put", new RpcError(Code.ResourceExhausted, message));
      reports.recordError("Put", Errors.LeaseNotFound);
      reports.recordTransport("streams");
    }
  };
  const expected = [{ method: "Put", reason: "etcdserver: quota of prefix" }, { limit: "streams" }];
  reject();
  clock.advance(59_000);
  reject();
  assert.deepEqual(logged, expected);
  clock.advance(1000);
  reject();
  assert.deepEqual(logged, [...expected, ...expected]);
  assert.equal(reports.transportHits.with("streams").value, 300);
});
