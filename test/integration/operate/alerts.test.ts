// Tests deploy/alerts.yml with promtool, and keeps it in sync with the oracles.
// test/e2e/monitoring.ts and monitoring-fleet.ts run the rules on a real Prometheus.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { parse } from "yaml";
import { MEMBER_LABELS } from "../../../tools/docs/alerts.ts";
import { MIRRORED_RULES } from "../../support/critical-alerts.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const PATH = join(findRoot(), "deploy/alerts.yml");
const text = readFileSync(PATH, "utf8");

const noPromtool = spawnSync("promtool", ["--version"]).error && "promtool is not installed";

for (const file of ["alerts.test.yml", "alerts-fleet.test.yml"]) {
  test(`the rules pass ${file}`, { skip: noPromtool }, () => {
    const result = spawnSync("promtool", ["test", "rules", join(findRoot(), "deploy", file)]);
    assert.equal(result.status, 0, `${result.stdout}${result.stderr}`);
  });
}

test("the guide's first block configures Prometheus", { skip: noPromtool }, (t) => {
  const guide = readFileSync(join(findRoot(), "docs/guides/monitoring.md"), "utf8");
  const cwd = temporaryDirectory("prometheus", t);
  symlinkSync(join(findRoot(), "deploy"), join(cwd, "deploy"));
  const { stdout, stderr } = spawnSync("bash", ["-c", /```sh\n(.*?)```/s.exec(guide)![1]!], {
    cwd,
  });
  assert.match(`${stdout}${stderr}`, /SUCCESS: \d+ rules found/);
});

test("the outage oracles evaluate the expressions of the real rules", () => {
  const rules: { alert?: string; record?: string; expr: string }[] = parse(text).groups[0].rules;
  for (const [name, expr] of Object.entries(MIRRORED_RULES)) {
    const rule = rules.find(({ alert, record }) => (alert ?? record) === name);
    assert.equal(
      rule?.expr.trim().replace(/\s+/g, " "),
      expr.replaceAll("MEMBER_LABELS", MEMBER_LABELS),
    );
  }
});

test("every range of the dashboard holds several samples at a scrape interval of one minute", () => {
  const dashboard = readFileSync(join(findRoot(), "deploy/dashboard.json"), "utf8");
  assert.doesNotMatch(dashboard, /\[(\d+s|[1-3]m)\]/);
});
