// Keeps deploy/alerts.yml in sync with the server. promtool tests the rules themselves
// (deploy/alerts.test.yml), and test/e2e/monitoring.ts runs them on a real Prometheus.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { parse } from "yaml";
import { THRESHOLDS } from "../../../src/base/health-thresholds.ts";
import { CRITICAL_ALERTS } from "../../support/critical-alerts.ts";
import { findRoot } from "../../support/repository.ts";

const PATH = join(findRoot(), "deploy/alerts.yml");
const text = readFileSync(PATH, "utf8");

interface Rule {
  readonly alert?: string;
  readonly expr: string;
  readonly labels?: { readonly severity: string };
  readonly annotations?: { readonly runbook_url?: string };
}

test("the alert thresholds match the server's (REWRITE=1 updates them)", () => {
  const values = new Map(Object.entries(THRESHOLDS));
  const used = new Set<string>();
  const generated = text.replace(/[\d.]+( # threshold: (\w+))$/gm, (_, suffix, name) => {
    used.add(name);
    return `${values.get(name)}${suffix}`;
  });
  // The member applies these itself.
  for (const name of values.keys()) {
    if (/^recent|^certificateWarning/.test(name)) used.add(name);
  }
  assert.deepEqual([...used].sort(), [...values.keys()].sort());
  if (process.env["REWRITE"] === "1") writeFileSync(PATH, generated);
  else assert.equal(text, generated);
});

test("the outage oracles evaluate the expressions of the real critical alerts", () => {
  const rules: Rule[] = parse(text).groups[0].rules;
  for (const [name, { expr }] of Object.entries(CRITICAL_ALERTS)) {
    const rule = rules.find(({ alert }) => alert === name);
    assert.equal(rule?.expr.trim().replace(/\s+/g, " "), expr);
    assert.equal(rule?.labels?.severity, "critical", name);
  }
});

test("every alert has a runbook and a promtool test", () => {
  const rules: Rule[] = parse(text).groups[0].rules;
  const tests = readFileSync(join(findRoot(), "deploy/alerts.test.yml"), "utf8");
  for (const { alert, annotations } of rules.filter((rule) => rule.alert !== undefined)) {
    assert.match(annotations?.runbook_url ?? "", /^docs\/runbooks\/.+\.md$/, alert);
    assert.ok(tests.includes(`- alertname: ${alert}\n`), `${alert} never fires in a test`);
  }
});

test("every range of the dashboard holds several samples at a scrape interval of one minute", () => {
  const dashboard = readFileSync(join(findRoot(), "deploy/dashboard.json"), "utf8");
  assert.doesNotMatch(dashboard, /\[(\d+s|[1-3]m)\]/);
});
