// Keeps deploy/alerts.yml in sync with the server. promtool tests the rules themselves
// (deploy/alerts.test.yml), and test/e2e/monitoring.ts runs them on a real Prometheus.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { parse } from "yaml";
import { THRESHOLDS } from "../../../src/base/health-thresholds.ts";
import {
  FAILURE_CODES,
  READ_METHODS,
  WRITE_METHODS,
} from "../../../src/daemon/telemetry/request-counts.ts";
import { findRoot } from "../../support/repository.ts";

const PATH = join(findRoot(), "deploy/alerts.yml");
const text = readFileSync(PATH, "utf8");

interface Rule {
  readonly alert?: string;
  readonly annotations?: { readonly runbook_url?: string };
}

test("the alert thresholds match the server's (REWRITE=1 updates them)", () => {
  const values = new Map(Object.entries(THRESHOLDS));
  const used = new Set<string>();
  const generated = text.replace(/[\d.]+((?:m\])? # threshold: (\w+))$/gm, (_, suffix, name) => {
    used.add(name);
    return `${values.get(name)}${suffix}`;
  });
  assert.deepEqual([...used].sort(), [...values.keys()].sort());
  if (process.env["REWRITE"] === "1") writeFileSync(PATH, generated);
  else assert.equal(text, generated);
});

test("the alerts count the same requests as failed as the server does", () => {
  const selectors = [...text.matchAll(/grpc_(?:method|code)=~"(.*?)"/g)].map(([, names]) => names);
  const expected = [READ_METHODS, WRITE_METHODS, FAILURE_CODES].map((names) => names.join("|"));
  assert.deepEqual(selectors, expected);
});

test("every alert has a runbook and a promtool test", () => {
  const rules: Rule[] = parse(text).groups[0].rules;
  const tests = readFileSync(join(findRoot(), "deploy/alerts.test.yml"), "utf8");
  for (const { alert, annotations } of rules.filter((rule) => rule.alert !== undefined)) {
    assert.match(annotations?.runbook_url ?? "", /^docs\/runbooks\/.+\.md$/, alert);
    assert.ok(tests.includes(`- alertname: ${alert}\n`), `${alert} never fires in a test`);
  }
});
