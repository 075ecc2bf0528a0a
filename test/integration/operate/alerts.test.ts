// Keeps deploy/alerts.yml in sync with the oracles. promtool tests the rules themselves
// (deploy/alerts.test.yml), and test/e2e/monitoring.ts runs them on a real Prometheus.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { parse } from "yaml";
import { MIRRORED_RULES } from "../../support/critical-alerts.ts";
import { findRoot } from "../../support/repository.ts";

const PATH = join(findRoot(), "deploy/alerts.yml");
const text = readFileSync(PATH, "utf8");

test("the outage oracles evaluate the expressions of the real rules", () => {
  const rules: { alert?: string; record?: string; expr: string }[] = parse(text).groups[0].rules;
  for (const [name, expr] of Object.entries(MIRRORED_RULES)) {
    const rule = rules.find(({ alert, record }) => (alert ?? record) === name);
    assert.equal(rule?.expr.trim().replace(/\s+/g, " "), expr);
  }
});

test("every range of the dashboard holds several samples at a scrape interval of one minute", () => {
  const dashboard = readFileSync(join(findRoot(), "deploy/dashboard.json"), "utf8");
  assert.doesNotMatch(dashboard, /\[(\d+s|[1-3]m)\]/);
});
