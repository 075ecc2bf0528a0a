// Evaluates the conditions of the critical alerts that report an outage, without Prometheus.
// test/integration/operate/alerts.test.ts compares the expressions with deploy/alerts.yml.

/** A member's /metrics page, or undefined if the scrape has failed. */
export type Scrape = string | undefined;

/** The rules that this file mirrors, by name. */
export const MIRRORED_RULES: Readonly<Record<string, string>> = {
  EtcdUnavailable:
    "group without (MEMBER_LABELS) (instance:etcd_member:up) " +
    "unless ignoring (MEMBER_LABELS) (quorate_caught_up == 1 unless quorate_fault_tolerance < 0) " +
    "unless ignoring (MEMBER_LABELS) (etcd_server_has_leader == 1 unless quorate_caught_up)",
  "instance:quorate_fault_tolerance:trusted":
    "quorate_fault_tolerance >= 0 or ignoring (MEMBER_LABELS) quorate_fault_tolerance",
};

/** Evaluates EtcdUnavailable for members that run Quorate. */
export function isUnavailable(scrapes: readonly Scrape[]): boolean {
  return !scrapes.some(
    (page = "") => /^quorate_caught_up 1/m.test(page) && !/^quorate_fault_tolerance -/m.test(page),
  );
}

export function isCriticalAlertMet(scrapes: readonly Scrape[]): boolean {
  const trusted = scrapes.filter((page = "") => /^quorate_fault_tolerance \d/m.test(page));
  return isUnavailable(scrapes) || /^quorate_problems.*severity="critical"/m.test(trusted.join(""));
}
