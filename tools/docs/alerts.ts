// Generates deploy/alerts.yml from the rules in alerts.template.yml, and adds an alert rule for
// each problem that a member can report, at each of its severities.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { ALERT_SEVERITIES, PROBLEMS } from "../../src/wire/problem-table.ts";
import { ROOT } from "../paths.ts";

const TABLE = readFileSync(join(ROOT, "src/wire/problem-table.ts"), "utf8");
const END_OF_MEMBER_PROBLEMS = "// Only etcdctl finds";

/**
 * The target labels that usually differ between the members of one cluster. PromQL has no
 * variables, so the rules repeat the list. Kubernetes puts the last three on a StatefulSet's pods,
 * and scrape configurations that use pod annotations copy them.
 */
export const MEMBER_LABELS: string = [
  ...["instance", "pod", "node", "host", "hostname", "zone"],
  "statefulset_kubernetes_io_pod_name",
  "apps_kubernetes_io_pod_index",
  "controller_revision_hash",
].join(", ");
/** The labels of `job:quorate_problems:max` that do not come from the targets. */
const PROBLEM_LABELS = "code, severity, member, runbook";

/**
 * How many minutes a problem must last. A warning outlasts a reboot, and a symptom outlasts the
 * minute for which a burst of failed requests is reported.
 */
const MINUTES: Readonly<Record<string, Readonly<Record<string, number>>>> = {
  critical: { cause: 1, symptom: 2, risk: 5 },
  warning: { cause: 3, symptom: 3, risk: 10 },
  info: { cause: 1, symptom: 1, risk: 1 },
};

/** Returns the comment above a problem's row, and the name of its alert if it has one. */
export function describeProblem(code: string): { meaning: string; alert: string | undefined } {
  const row = new RegExp(`/\\*\\* (.*) \\*/\\n  "?${code}"?:`).exec(TABLE);
  assert.ok(row !== null, `the problem ${code} needs a one-line comment`);
  const alert = `Etcd${code.replace(/(?:^|-)(.)/g, (_, first: string) => first.toUpperCase())}`;
  const isExported = row.index < upTo(TABLE, END_OF_MEMBER_PROBLEMS).length;
  return { meaning: row[1]!, alert: isExported ? alert : undefined };
}

/** Returns the text of deploy/alerts.yml. */
export function alertRules(): string {
  const rules = Object.entries(PROBLEMS).flatMap(([code, { kind, severities }]) => {
    const { meaning, alert } = describeProblem(code);
    if (alert === undefined) return [];
    return severities.map((name) => {
      const severity = ALERT_SEVERITIES[name]!;
      return ruleText({
        alert,
        expr: `job:quorate_problems:max{code="${code}", severity="${severity}"}`,
        minutes: MINUTES[severity]![kind]!,
        severity,
        summary: `{{ with $labels.member }}{{ . }}: {{ end }}${meaning}`,
        runbook: "{{ $labels.runbook }}",
      });
    });
  });
  const template = readFileSync(join(ROOT, "tools/docs/alerts.template.yml"), "utf8");
  return [
    template
      .replaceAll("MEMBER_LABELS", MEMBER_LABELS)
      .replaceAll("PROBLEM_LABELS", PROBLEM_LABELS),
    ...rules,
    // This outlasts a rolling reboot, in which one member after the other is unreachable.
    fallbackRule("EtcdDegraded", "warning|critical", /* minutes */ 30),
    fallbackRule("EtcdCritical", "critical", /* minutes */ 5),
  ].join("");
}

/** Covers problems that keep replacing each other, and codes that are newer than the rules. */
function fallbackRule(alert: string, severities: string, minutes: number): string {
  const severity = severities.split("|")[0]!;
  const problems = `job:quorate_problems:max{severity=~"${severities}"}`;
  const firing = `ALERTS{alertname=~"Etcd.+", alertstate="firing", code!="", severity=~"${severities}"}`;
  return ruleText({
    alert,
    expr: `group without (${PROBLEM_LABELS}) (${problems}) unless ignoring (alertname, alertstate, ${PROBLEM_LABELS}) ${firing}`,
    minutes,
    severity,
    summary: "The cluster has problems that no other alert covers. Run `etcdctl status`.",
    runbook: "README",
  });
}

function ruleText(
  rule: Record<"alert" | "expr" | "severity" | "summary" | "runbook", string> & { minutes: number },
): string {
  return `      - alert: ${rule.alert}
        expr: ${rule.expr}
        for: ${rule.minutes}m
        labels: { severity: ${rule.severity} }
        annotations:
          summary: ${JSON.stringify(rule.summary)}
          runbook_url: docs/runbooks/${rule.runbook}.md
`;
}

function upTo(text: string, marker: string): string {
  assert.ok(text.includes(marker), `the marker "${marker}" is missing`);
  return text.slice(0, text.indexOf(marker) + marker.length);
}
