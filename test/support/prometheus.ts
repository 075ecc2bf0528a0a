// A real Prometheus that evaluates deploy/alerts.yml. It is killed when this process exits.

import { spawn } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { STATUSES } from "../../src/wire/health-report.ts";
import { ALERT_SEVERITIES } from "../../src/wire/problem-table.ts";
import { describeProblem } from "../../tools/docs/alerts.ts";
import { killOnExit } from "./kill-on-exit.ts";
import { findRoot } from "./repository.ts";
import { atIntervals, until } from "./until.ts";

export type Labels = Readonly<Record<string, string>>;

interface Sample {
  readonly metric: Labels;
  readonly value: readonly [number, string];
}

interface Health {
  readonly status: string;
  readonly faultTolerance: number;
  /** Such as "warning peer-tls". */
  readonly problems: string[];
}

/** Returns what `Prometheus.health` should, given the output of `etcdctl status -w json`. */
export function healthOf(statusJson: string): { dashboard: Health; alerts: string[] } {
  const report: {
    status: string;
    fault_tolerance?: number;
    problems?: { code: string; severity: string }[];
  } = JSON.parse(statusJson);
  const { status, fault_tolerance: faultTolerance = 0 } = report;
  const problems = distinct(
    (report.problems ?? [])
      // Only etcdctl can tell that an unreachable member is running.
      .map((one) =>
        one.code === "member-partitioned" ? { ...one, code: "member-unreachable" } : one,
      )
      .filter(({ code }) => describeProblem(code).alert !== undefined)
      .map(({ severity, code }) => `${ALERT_SEVERITIES[severity]} ${code}`),
  );
  return { dashboard: { status, faultTolerance, problems }, alerts: problems };
}

function distinct(names: string[]): string[] {
  return [...new Set(names)].sort();
}

/** An address to scrape, with its labels. An address alone is a target of the job "etcd". */
export type Target = string | { readonly address: string; readonly labels: Labels };

interface Panel {
  readonly title: string;
  readonly targets?: { refId: string; expr: string; legendFormat?: string }[];
}

export function dashboardPanels(): Panel[] {
  return JSON.parse(readFileSync(join(findRoot(), "deploy/dashboard.json"), "utf8")).panels;
}

/** Fills in the dashboard's variables. As in Grafana, one without a value is empty. */
export function withVariables(query: string, variables: Labels = { job: "etcd" }): string {
  return query.replace(/\$(\w+)/g, (_, name: string) => variables[name] ?? "");
}

export class Prometheus {
  readonly #port: number;

  constructor(port: number) {
    this.#port = port;
  }

  /** Resolves when every target has been scraped. */
  async start(options: {
    readonly folder: string;
    readonly targets: readonly Target[];
    readonly editRules: (text: string) => string;
  }): Promise<void> {
    const { folder, targets, editRules } = options;
    const rules = readFileSync(join(findRoot(), "deploy/alerts.yml"), "utf8");
    writeFileSync(join(folder, "alerts.yml"), editRules(rules));
    const groups = targets.map((one) =>
      typeof one === "string" ? { targets: [one] } : { targets: [one.address], labels: one.labels },
    );
    const config = {
      global: { scrape_interval: "2s", evaluation_interval: "1s" },
      rule_files: ["alerts.yml"],
      scrape_configs: [{ job_name: "etcd", static_configs: groups }],
    };
    // JSON is valid YAML.
    writeFileSync(join(folder, "prometheus.yml"), JSON.stringify(config));
    const flags = [
      `--config.file=${folder}/prometheus.yml`,
      `--storage.tsdb.path=${folder}/data`,
      `--web.listen-address=127.0.0.1:${this.#port}`,
      "--log.level=warn",
    ];
    killOnExit(spawn("prometheus", flags, { stdio: ["ignore", "inherit", "inherit"] }));
    const isScraped = async (): Promise<boolean> =>
      (await this.query("up == 1").catch(() => [])).length === targets.length;
    await until(isScraped, { ...atIntervals, what: "Prometheus to scrape all members" });
  }

  /** @throws Error if the query is invalid */
  async query(query: string): Promise<Sample[]> {
    const url = `http://127.0.0.1:${this.#port}/api/v1/query?query=${encodeURIComponent(query)}`;
    const response = (await (await fetch(url)).json()) as {
      readonly error?: string;
      readonly data?: { readonly result: Sample[] };
    };
    if (response.data === undefined) throw new Error(`${query}: ${response.error}`);
    return response.data.result;
  }

  /** Runs the query of a dashboard panel that has this legend, or else the panel's first query. */
  panel(title: string, legend?: string): Promise<Sample[]> {
    const { targets = [] } = dashboardPanels().find((panel) => panel.title === title)!;
    const target = targets.find(
      ({ legendFormat }) => legend === undefined || legendFormat === legend,
    );
    return this.query(withVariables(target!.expr));
  }

  /** Returns what the dashboard's Health row and the active alerts say, like `healthOf`. */
  async health(): Promise<{ dashboard: Health; alerts: string[] }> {
    const [[status], [tolerance], problems, alerts] = await Promise.all([
      this.panel("Status"),
      this.panel("Fault tolerance"),
      this.panel("Problems"),
      this.query('ALERTS{code!=""}'),
    ]);
    const namesOf = (samples: Sample[]): string[] =>
      distinct(samples.map(({ metric }) => `${metric["severity"]} ${metric["code"]}`));
    const dashboard = {
      status: STATUSES[Number(status?.value[1])]!,
      faultTolerance: Number(tolerance?.value[1] ?? -1),
      problems: namesOf(problems),
    };
    return { dashboard, alerts: namesOf(alerts) };
  }

  /** Returns the sorted names of the alerts that `query` selects. */
  async firing(query = 'ALERTS{alertstate="firing"}'): Promise<string[]> {
    return distinct((await this.query(query)).map(({ metric }) => metric["alertname"]!));
  }
}
