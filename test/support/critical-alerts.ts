// Evaluates the conditions of the critical alerts that report an outage, without Prometheus.
// test/integration/operate/alerts.test.ts checks that each `expr` is the one in deploy/alerts.yml.

import { THRESHOLDS } from "../../src/base/health-thresholds.ts";

/** A member's /metrics page, or undefined if the scrape has failed. */
export type Scrape = string | undefined;

interface Condition {
  readonly expr: string;
  readonly isMet: (pages: readonly string[], targetCount: number) => boolean;
}

/** Returns the values of the series whose name and labels start with `prefix`. */
function valuesOf(page: string, prefix: string): number[] {
  const lines = page.split("\n").filter((line) => line.startsWith(prefix));
  return lines.map((line) => Number(line.slice(line.lastIndexOf(" "))));
}

function isWaiting(page: string, labels = ""): boolean {
  const seconds = valuesOf(page, `quorate_wait_seconds{${labels}`);
  return seconds.some((value) => value > THRESHOLDS.maxWaitSeconds);
}

const isNotCommitting = (page: string): boolean =>
  isWaiting(page, 'operation="commit"') || valuesOf(page, "quorate_caught_up ")[0] === 0;
const isLeader = (page: string): boolean => valuesOf(page, "etcd_server_is_leader ")[0] === 1;

export const CRITICAL_ALERTS: Readonly<Record<string, Condition>> = {
  EtcdWritesNotCommitting: {
    expr:
      '(count by (job) (instance:quorate:not_committing) or max by (job) (up{job=~".*etcd.*"}) == 0) ' +
      "unless on (job) " +
      "(etcd_server_is_leader == 1 unless on (job, instance) instance:quorate:not_committing)",
    isMet: (pages) =>
      (pages.some(isNotCommitting) || pages.length === 0) &&
      !pages.some((page) => isLeader(page) && !isNotCommitting(page)),
  },
  EtcdNoMemberServing: {
    expr: "count by (job) (instance:quorate:waiting:seconds) >= count by (job) (up == 1)",
    isMet: (pages) => pages.length > 0 && pages.every((page) => isWaiting(page)),
  },
  EtcdNoQuorum: {
    expr: 'avg by (job) (up{job=~".*etcd.*"}) <= 0.5',
    isMet: (pages, targetCount) => pages.length / targetCount <= 0.5,
  },
};

/** Returns the alerts whose condition is met, given one scrape of every member. */
export function metCriticalAlerts(scrapes: readonly Scrape[]): string[] {
  const pages = scrapes.filter((page) => page !== undefined);
  return Object.keys(CRITICAL_ALERTS).filter((name) =>
    CRITICAL_ALERTS[name]!.isMet(pages, scrapes.length),
  );
}
