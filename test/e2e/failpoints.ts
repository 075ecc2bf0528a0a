// Emulates gofail, the HTTP endpoint through which etcd's robustness tests inject faults into a
// member. Neither Quorate nor etcd's release builds include it. This server accepts the requests
// instead, and kills or pauses the whole process at about the time when etcd would hit the
// failpoint.

import { type FSWatcher, readFileSync, watch } from "node:fs";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as delay } from "node:timers/promises";
import { Lcg } from "../support/mixed-load.ts";
import { SEED } from "../support/seed.ts";

/** The ports where the tests look for the failpoints of the first, second and third member. */
const PORTS = [12_381, 22_381, 32_381];
/** The maximum random delay before a kill, about as long as a commit or a small snapshot. */
const JITTER_MS = 40;
const random = new Lcg(SEED);
const NO_CONTENT = 204;

/** Files that appear in a member's snapshot directory while it receives a snapshot. */
const RECEIVED_DATABASE = /\.snap\.db$|^tmp\d+$/;
const COMPACTION_METRICS = /^etcd_debugging_mvcc_compact_revision .*$/gm;
/** Quorate defragments in place, so no temporary file reveals a defragmentation. */
const DEFRAGMENTATION_METRICS =
  /^etcd_disk_(defrag_inflight|backend_defrag_duration_seconds_count) .*$/gm;

/** Resolves when the fault is due. `metrics` is a baseline, scraped when the failpoint was set. */
type Trigger = (member: Member, metrics: string) => Promise<void>;

const immediately: Trigger = () => Promise.resolve();
const atSnapshot: Trigger = (member) => fileAppears(member, RECEIVED_DATABASE);
const atCompaction = whenChanged(COMPACTION_METRICS);
const atDefragmentation = whenChanged(DEFRAGMENTATION_METRICS);

function whenChanged(lines: RegExp): Trigger {
  return async (member, metrics) => {
    const before = String(metrics.match(lines));
    while (String((await scrape(member)).match(lines)) === before);
  };
}

async function scrape({ clientUrl }: Member): Promise<string> {
  return (await fetch(`${clientUrl}/metrics`)).text();
}

/** The etcd failpoints that can be emulated, by name. */
const TRIGGERS: Readonly<Record<string, Trigger>> = {
  beforeCommit: immediately,
  afterCommit: immediately,
  raftBeforeSave: immediately,
  raftAfterSave: immediately,
  raftBeforeLeaderSend: immediately,
  raftBeforeFollowerSend: immediately,
  beforeSendWatchResponse: immediately,
  defragBeforeCopy: atDefragmentation,
  defragBeforeRename: atDefragmentation,
  compactBeforeCommitScheduledCompact: atCompaction,
  compactAfterCommitScheduledCompact: atCompaction,
  compactBeforeSetFinishedCompact: atCompaction,
  compactAfterSetFinishedCompact: atCompaction,
  compactBeforeCommitBatch: atCompaction,
  compactAfterCommitBatch: atCompaction,
  raftBeforeSaveSnap: atSnapshot,
  raftAfterSaveSnap: atSnapshot,
  raftBeforeApplySnap: atSnapshot,
  raftAfterApplySnap: atSnapshot,
  raftAfterWALRelease: atSnapshot,
  applyBeforeOpenSnapshot: atSnapshot,
};

interface Member {
  readonly processId: number;
  readonly dataDir: string;
  readonly clientUrl: string;
}

/**
 * Returns a script that records its PID and flags, and runs the shell command. It also raises the
 * raft read timeout, because the tests create a one-way partition and wait for the member to lag.
 * That requires peers that do not replace a silent stream, like etcd before 3.7.5.
 */
export function failpointScript(command: string, folder: string): string {
  return `#!/bin/sh
export PATH='${process.env["PATH"]}' ETCD_RAFT_READ_TIMEOUT=1m
[ -z "$GOFAIL_HTTP" ] || printf '%s\\n' $$ "$@" >'${folder}'/"\${GOFAIL_HTTP#*:}"
exec ${command} "$@"
`;
}

/** Serves failpoint requests until this process exits. */
export function serveFailpoints(folder: string): void {
  for (const port of PORTS) {
    const server = createServer((request, response) => {
      void handle(request, response, () => readMember(`${folder}/${port}`));
    });
    server.listen(port, "127.0.0.1").unref();
  }
}

function readMember(file: string): Member {
  const [processId, ...flags] = readFileSync(file, "utf8").split("\n");
  const flag = (name: string): string =>
    flags.find((word) => word.startsWith(`--${name}=`))!.slice(name.length + 3);
  return {
    processId: Number(processId),
    dataDir: flag("data-dir"),
    clientUrl: flag("advertise-client-urls"),
  };
}

async function handle(
  request: IncomingMessage,
  response: ServerResponse,
  getMember: () => Member,
): Promise<void> {
  if (request.method === "GET") {
    response.end(Object.keys(TRIGGERS).join("\n"));
    return;
  }
  const action = await text(request);
  const member = getMember();
  if (request.method === "DELETE") process.kill(member.processId, "SIGCONT");
  else if (action.startsWith("sleep")) process.kill(member.processId, "SIGSTOP");
  else void killAt(member, TRIGGERS[request.url!.slice(1)]!, await scrape(member));
  response.writeHead(NO_CONTENT).end();
}

async function killAt(member: Member, trigger: Trigger, metrics: string): Promise<void> {
  await trigger(member, metrics);
  await delay(random.below(JITTER_MS));
  process.kill(member.processId, "SIGKILL");
}

function fileAppears({ dataDir }: Member, name: RegExp): Promise<void> {
  return new Promise((resolve) => {
    const watcher: FSWatcher = watch(`${dataDir}/member/snap`, (_event, file) => {
      if (file === null || !name.test(file)) return;
      watcher.close();
      resolve();
    });
  });
}
