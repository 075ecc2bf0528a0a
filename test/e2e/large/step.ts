// Steps are lists of actions that declare their commands, so that the commands and runbooks that no
// step covers can be found without running anything.

import assert from "node:assert/strict";
import { type CommandPath, visibleCommands } from "../../../src/cli/command.ts";
import { commandTree as etcdctl } from "../../../src/cmd/etcdctl/root.ts";
import { commandTree as etcdutl } from "../../../src/cmd/etcdutl/root.ts";
import { readRunbookFiles } from "../../../src/io/runbooks.ts";
import { type ServerHost, sectionOf } from "../../integration/operate/hosts.ts";
import type { LargeCluster } from "./cluster.ts";

export interface Step {
  readonly name: string;
  /**
   * An "offline" step needs no running member. A "compacting" step uses up the fixture's history
   * or free pages, so the next step gets a new cluster.
   */
  readonly kind?: "offline" | "compacting";
  readonly actions: readonly Action[];
}

export interface Action {
  /** Shell code that the action runs. */
  readonly blocks?: readonly string[];
  /** The runbook that the blocks are from. */
  readonly runbook?: string;
  run(cluster: LargeCluster): Promise<unknown>;
}

const SHELL_FUNCTIONS = `trap 'echo "failed: $BASH_COMMAND" >&2' ERR
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
has() { local text=$(cat); grep -qE -- "$1" <<< "$text" || { echo "no $1 in: \${text:0:3000}" >&2; false; }; }
field() { sed -n "s/^\\"$1\\" : //p"; }
only() { ETCDCTL_ENDPOINTS=https://10.0.0.1\${1#n}:2379 "\${@:2}"; }
id_of() { etcdctl member list | grep -F "//10.0.0.1\${1#n}:2380" | cut -d, -f1; }
now() { etcdctl get /hot -w fields | field Revision; }`;

/**
 * Runs commands that must all succeed. They can use the fixture's fields as variables, and:
 *
 *   has PATTERN        fails unless a line of its input matches
 *   field NAME         extracts a value from the output of `-w fields`
 *   only n2 COMMAND    runs the command with one endpoint
 *   id_of n2, now      print a member's ID, and the current revision
 */
export function on(host: ServerHost, script: string): Action {
  return {
    blocks: [script],
    run({ hosts, fixture }) {
      const variables = Object.entries(fixture).map(([name, value]) => `${name}='${value}'`);
      hosts.write(host, "prelude", [SHELL_FUNCTIONS, ...variables].join("\n"));
      return hosts.run(host, `. ./prelude\n${script}`);
    },
  };
}

/** Runs a section of a runbook as written. */
export function follow(runbook: string, heading = "Mitigation"): Action {
  const blocks = blocksOf(sectionOf(runbook, heading));
  return { runbook, blocks, run: ({ hosts }) => hosts.runRunbook(runbook, heading) };
}

/** Runs a runbook's diagnosis, whose commands may fail, but whose output must match. */
export function diagnose(runbook: string, expected: RegExp): Action {
  return {
    runbook,
    blocks: blocksOf(sectionOf(runbook, "Diagnosis")),
    run: async ({ hosts }) => assert.match(await hosts.diagnose(runbook), expected),
  };
}

/** Adds settings to a member's configuration, or without any undoes that, and restarts it. */
export function restartWith(host: ServerHost, ...settings: string[]): Action {
  const edits = settings.map((setting) => `echo "${setting} # added" >> /etc/default/etcd\n`);
  return on(
    host,
    `sed -i '/# added$/d' /etc/default/etcd\n${edits.join("")}systemctl restart etcd`,
  );
}

/** Describes each command, runbook and runbook code block that none of the steps runs. */
export function findUncovered(steps: readonly Step[]): string[] {
  const actions = steps.flatMap((step) => step.actions);
  const code = actions.flatMap(({ blocks = [] }) => blocks).join("\n");
  const commands = [...commandNames([etcdctl().root]), ...commandNames([etcdutl().root])];
  const uncovered = commands.filter((name) => !RegExp(`${name}(?![\\w-])`).test(code));
  for (const [name, text] of Object.entries(readRunbookFiles())) {
    if (name === "README") continue;
    const own = actions.filter(({ runbook }) => runbook === name);
    if (own.length === 0) uncovered.push(`runbook ${name}`);
    for (const block of blocksOf(text)) {
      if (own.some(({ blocks }) => blocks!.includes(block))) continue;
      uncovered.push(`this block of runbook ${name}:\n${block}`);
    }
  }
  return uncovered;
}

/** Omits the kubeadm variants, which test/e2e/kubeadm-runbooks.ts runs. */
function blocksOf(text: string): string[] {
  return [...text.matchAll(/```sh\n(?!# kubeadm)(.*?)```/gs)].map(([, block]) => block!);
}

function commandNames<Context>(path: CommandPath<Context>): string[] {
  const children = visibleCommands(path);
  if (children.length === 0) return [path.map(({ name }) => name).join(" ")];
  return children.flatMap((child) => commandNames([...path, child]));
}
