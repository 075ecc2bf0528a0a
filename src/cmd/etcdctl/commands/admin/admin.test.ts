// Tests of the admin commands: their requests, their output, and endpoint failover.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type FakeSetup,
  plainErrors,
  type RunResult,
  run,
} from "../../../../../test/support/fake-etcdctl.ts";
import { bytes } from "../../../../client/rpc/bytes.ts";
import {
  decodeMaintenanceLogRequest,
  encodeActivityResponse,
  encodeMaintenanceLogResponse,
  encodeUsageResponse,
  newPrefixUsage,
} from "../../../../wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../../../wire/status.ts";
import { foldTree } from "./du.ts";

const header = { clusterId: 1n, memberId: 0xa1n, revision: 50, raftTerm: 2 };

function byMethod(responses: Record<string, () => Uint8Array>): FakeSetup {
  const unknown = (): never => {
    throw new RpcError(Code.Unimplemented, "unknown service quoratepb.Admin");
  };
  return { respond: ({ path }) => (responses[path.split("/").at(-1)!] ?? unknown)() };
}

const usage = byMethod({
  Usage: () =>
    encodeUsageResponse({
      header,
      uptimeMs: 60_000,
      prefixes: [
        { depth: 0, keys: 3, liveBytes: 3000, historyBytes: 900, historyRecords: 9 },
        { prefix: bytes("/a/"), depth: 1, keys: 1, liveBytes: 100, historyBytes: 0 },
        {
          prefix: bytes("/b/"),
          depth: 1,
          keys: 2,
          liveBytes: 2900,
          historyBytes: 900,
          truncated: true,
        },
      ],
      findings: [
        {
          pattern: "polled-lock",
          subject: bytes("/b/"),
          text: "keys came and went",
          advice: "wait",
        },
      ],
      dbSize: 8192,
      dbSizeInUse: 4096,
      dbSizeQuota: 2147483648,
    }),
  Leases: () => new Uint8Array(0),
  Changes: () => new Uint8Array(0),
  Activity: () => new Uint8Array(0),
  Quotas: () => new Uint8Array(0),
  ThrottleList: () => new Uint8Array(0),
  ThrottleRemove: () => new Uint8Array(0),
  MaintenanceLog: () =>
    encodeMaintenanceLogResponse({
      header,
      autoMaintenance: "on",
      actions: [
        {
          unixMs: 1_700_000_000_000,
          member: "m1",
          action: "compact",
          revision: 40,
          result: "done",

          reason: "50 % of the quota is in use",
          bytesBefore: 9000,
          bytesAfter: 1000,
          durationMs: 12,
        },
      ],
    }),
});

test("du lists the largest children first, then the database size and findings", async () => {
  const { out, code } = await run(["du"], usage);
  assert.equal(code, 0);
  assert.equal(
    out,
    `TOTAL   LIVE    HISTORY  KEYS  REVISIONS  TOMBSTONES  LARGEST  PREFIX
3.9 kB  3.0 kB  900 B    3     12         0           0 B      (all)
3.8 kB  2.9 kB  900 B    2     2          0           0 B      · /b/ …
100 B   100 B   0 B      1     1          0           0 B      · /a/

DB size 8.2 kB, 4.1 kB in use, quota 2.1 GB. Compacted at revision 0.

polled-lock /b/: keys came and went
  → wait
`,
  );
  const json = JSON.parse((await run(["du", "-w", "json"], usage)).out);
  assert.equal(json.prefixes.length, 3);
  assert.match((await run(["du", "-w", "table"], usage)).out, /│ 3\.8 kB │ 2\.9 kB │ {3}900 B │/);
  assert.equal((await run(["du", "a", "b"], usage)).code, 128);
});

test("du leaves out prefixes whose keys have been deleted and compacted", async () => {
  const prefixes = [
    { depth: 0, keys: 1, liveBytes: 100 },
    { prefix: bytes("/gone/"), depth: 1, creates: 1, deletes: 1, writtenBytes: 900 },
    { prefix: bytes("/live/"), depth: 1, keys: 1, liveBytes: 100 },
  ];
  const setup = byMethod({ Usage: () => encodeUsageResponse({ header, prefixes }) });
  assert.deepEqual((await run(["du"], setup)).out.match(/\/\w+\//g), ["/live/"]);
});

test("du leaves out prefixes that contain only one other prefix", () => {
  const row = (prefix: string, depth: number, liveBytes: number, keys: number) =>
    Object.assign(newPrefixUsage(), { prefix: Buffer.from(prefix), depth, liveBytes, keys });
  const rows = [
    row("", 0, 900, 9),
    row("/", 1, 900, 9),
    row("/registry/", 2, 900, 9),
    row("/registry/pods/", 3, 800, 8),
    row("/registry/pods/a/", 4, 500, 5),
    row("/registry/pods/b/", 4, 300, 3),
    row("/registry/leases/", 3, 100, 1),
    row("/registry/leases/kube-system/", 4, 100, 1),
  ];
  const folded = (levels: number): [string, number][] =>
    foldTree(rows, levels).map(({ prefix, depth }) => [Buffer.from(prefix).toString(), depth]);
  assert.deepEqual(folded(1), [
    ["", 0],
    ["/registry/", 1],
  ]);
  assert.deepEqual(folded(2), [
    ["", 0],
    ["/registry/", 1],
    ["/registry/pods/", 2],
    ["/registry/leases/kube-system/", 2],
  ]);
  assert.equal(folded(3).length, 6);
});

test("top adds up what clients are doing now on all members, and omits those that left", async () => {
  const [lister, writer, gone] = ["lister\x1b", "writer", "gone"].map((agent) => ({ agent }));
  const member = (memberId: bigint): FakeSetup => {
    let second = 0;
    return byMethod({
      Usage: () => encodeUsageResponse({ uptimeMs: 1000 * second }),
      Activity: () =>
        encodeActivityResponse({
          header: { memberId },
          uptimeMs: 1000 * ++second,
          writers: [
            { client: gone, writes: 1e6, bytes: 1e12 },
            { client: writer, writes: 400 * second, bytes: 4e4 * second, rejected: second },
          ],
          readers: [{ client: lister, reads: 3 * second, bytes: 3e6 * second }, { reads: second }],
          watchers: [{ client: lister, watchers: 4, queuedBytes: 500, queuedMs: 5000 }],
          connections: [{ client: lister, connections: 1 }],
          costlyRequests: [
            { client: lister, key: bytes("/big/"), lastUnixMs: 1000 * second },
            { client: writer, key: bytes("/earlier/"), lastUnixMs: 1 },
          ],
        }),
    });
  };
  const [a, b] = [member(1n), member(2n)];
  const { out } = await run(["top", "--endpoints=a:1,b:2"], {
    byEndpoint: (endpoint) => (endpoint === "a:1" ? a : b),
  });
  assert.equal(
    out.slice(out.indexOf("WRITES/S")),
    `WRITES/S  WRITTEN/S  REJECTED/S  READS/S  READ/S  CONNS  WATCHES  WATCH LAG   USER  CN  ADDRESS  AGENT    EXPENSIVE RANGE
800       80 kB      2.0         0.0      0 B     0      0        -           -     -   -        writer   -
0.0       0 B        0.0         6.0      6.0 MB  2      8        5s, 1.0 kB  -     -   -        lister?  /big/
0.0       0 B        0.0         2.0      0 B     0      0        -           -     -   (other)  -        -
`,
  );
});

test("top shows a client that only watches, even among many busy writers", async () => {
  let second = 0;
  const Activity = () =>
    encodeActivityResponse({
      uptimeMs: 1000 * ++second,
      writers: Array.from({ length: 50 }, (_, i) => ({
        client: { agent: `${i}` },
        writes: second,
      })),
      watchers: [{ client: { agent: "leaker" }, watchers: 9000 }],
    });
  const { out } = await run(["top"], byMethod({ Usage: () => new Uint8Array(0), Activity }));
  assert.match(out, / 9000 .* leaker .*\nTo list 31 more clients/);
});

test("top omits prefixes without keys, history or writes", async () => {
  let second = 0;
  const prefixes = [
    { prefix: bytes("/app/"), depth: 1, keys: 1 },
    { prefix: bytes("quorate.io/"), depth: 1 },
  ];
  const Usage = () => encodeUsageResponse({ uptimeMs: 1000 * ++second, prefixes });
  const { out } = await run(["top"], byMethod({ Usage, Activity: () => new Uint8Array(0) }));
  assert.match(out, /\/app\//);
  assert.doesNotMatch(out, /quorate\.io/);
});

test("auto-maintenance prints its report", async () => {
  assert.equal(
    (await run(["auto-maintenance"], usage)).out,
    `TIME                  MEMBER  ACTION      RESULT  BEFORE  AFTER   TOOK  REASON
2023-11-14T22:13:20Z  m1      compact 40  done    9.0 kB  1.0 kB  12ms  50 % of the quota is in use

The connected member runs with --auto-maintenance=on.
`,
  );
});

test("auto-maintenance merges the members' logs, and warns about one that is missing", async () => {
  const { out, err } = await run(["auto-maintenance"], {
    respond({ message }) {
      const { memberId } = decodeMaintenanceLogRequest(message);
      if (memberId === 3n) throw new RpcError(Code.NotFound, "failed to query m3");
      const action =
        memberId === 0n ? { member: "m1", unixMs: 2000 } : { member: "m2", unixMs: 1000 };
      return encodeMaintenanceLogResponse({ actions: [action], memberIds: [2n, 3n] });
    },
  });
  assert.match(out, /:01Z +m2 .*\n.*:02Z +m1 /);
  assert.match(err, /not included: .*failed to query m3/);
});

const READ_COMMANDS = [
  "du",
  "top",
  "auto-maintenance",
  "quota list",
  "throttle list",
  "lease inspect",
  "history --prefix a",
];

/** Runs a command on two endpoints. `first` fakes the first, and the second always works. */
function runWithFirstEndpoint(first: FakeSetup, command: string): Promise<RunResult> {
  return run([...command.split(" "), "--endpoints=a:1,b:2"], {
    byEndpoint: (endpoint) => (endpoint === "a:1" ? first : usage),
  });
}

test("every command fails over if the first endpoint is down or is not Quorate", async () => {
  for (const first of [{ isUp: false }, byMethod({})]) {
    for (const command of [...READ_COMMANDS, "throttle remove user=a"]) {
      const { code, out, err } = await runWithFirstEndpoint(first, command);
      assert.equal(code, 0, `${command}: ${err}`);
      assert.notEqual(out, "");
      assert.match(err, /^warning: .*a:1.*: (connection refused|not a Quorate server)$/m);
    }
  }
});

test("an endpoint that hangs does not hold up the next one", async () => {
  const { code, err } = await runWithFirstEndpoint({ respond: () => new Promise(() => {}) }, "du");
  assert.deepEqual([code, err], [0, "warning: using b:2 instead of a:1: no response\n"]);
});

test("a write whose outcome is unknown is not repeated on another endpoint", async () => {
  const timesOut = byMethod({
    MaintenanceLog: () => new Uint8Array(0),
    ThrottleRemove: () => {
      throw new RpcError(Code.Unavailable, "etcdserver: request timed out");
    },
  });
  const { code, err, calls } = await runWithFirstEndpoint(timesOut, "throttle remove user=a");
  assert.notEqual(code, 0);
  assert.match(err, /request timed out/);
  assert.equal(calls.filter(({ path }) => path.endsWith("ThrottleRemove")).length, 1);
});

test("if all endpoints are down, the error names each", async () => {
  const { code, err } = await run(["du", "--endpoints=a:1,b:2"], { isUp: false });
  assert.equal(code, 2);
  assert.match(err, /^Error: .*a:1: connection refused; b:2: connection refused/);
});

test("every command supports -w json", async () => {
  for (const command of READ_COMMANDS) {
    const { out } = await run([...command.split(" "), "-w", "json"], usage);
    assert.equal(typeof JSON.parse(out), "object", command);
  }
});

test("top computes rates only between samples of the same member", async () => {
  let samples = 0;
  const member = (revision: number, lastSample: number): FakeSetup =>
    byMethod({
      Usage: () => {
        if (++samples > lastSample) throw new RpcError(Code.Internal, "gone");
        const now = { ...header, revision: revision + 10 * samples };
        return encodeUsageResponse({ header: now, uptimeMs: 1000 * samples });
      },
      Activity: () => new Uint8Array(0),
    });
  const { out } = await run(["top", "-w", "json", "--endpoints=a:1,b:2"], {
    byEndpoint: (endpoint) => (endpoint === "a:1" ? member(0, 1) : member(5000, 99)),
  });
  assert.equal(JSON.parse(out).revisions_per_second, 10);
});

test("top shows the changes between two samples", async () => {
  const { out, sleptMs } = await run(["top", "--interval=1s", "--count=2"], usage);
  assert.equal(sleptMs, 2000);
  assert.equal(out.match(/revisions\/s\. DB size 8\.2 kB/g)?.length, 2);
  assert.match(out, /polled-lock/);
});

test("against a server without any known method, every command reports that it requires Quorate", async () => {
  for (const command of READ_COMMANDS) {
    const ran = await run(command.split(" "), byMethod({}));
    assert.equal(ran.code, 4, command);
    assert.match(plainErrors(ran), /^Error: this command requires a Quorate server /);
  }
});

test("top does not wait for a frozen endpoint", async () => {
  const { code, out } = await runWithFirstEndpoint({ respond: () => new Promise(() => {}) }, "top");
  assert.equal(code, 0);
  assert.match(out, /revisions\/s/);
});
