import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../base/log.ts";
import type { PeerRequest, PeerResponse } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { toPromise } from "../../io/task.ts";
import type { MemberRecord } from "../../state/members.ts";
import { encodePeerMembers } from "../peer-http.ts";
import { checkNotBootstrapped, joinCluster } from "./join.ts";

function member(
  id: bigint,
  name: string,
  url: string,
  overrides: Partial<MemberRecord> = {},
): MemberRecord {
  return { id, name, peerUrls: [url], isLearner: false, clientUrls: [], ...overrides };
}

/** The members as the cluster reports them: m3 was just added and has not published a name. */
const EXISTING = [
  member(1n, "m1", "http://1", { clientUrls: ["http://c1"] }),
  member(2n, "m2", "http://2", { clientUrls: ["http://c2"] }),
  member(3n, "", "http://3"),
];
const CONFIGURED = [
  member(91n, "m1", "http://1"),
  member(92n, "m2", "http://2"),
  member(93n, "m3", "http://3"),
];

interface Scenario {
  existing?: readonly MemberRecord[];
  clusterVersion?: string;
  isDowngrading?: boolean;
  down?: readonly string[];
  configured?: readonly MemberRecord[];
  maxLearners?: number;
  /** The member lists of the peers that differ from `existing`, by URL. */
  lagging?: Readonly<Record<string, readonly MemberRecord[]>>;
  compareUrls?: () => Promise<boolean>;
}

function network({ existing = EXISTING, clusterVersion = "3.7.0", ...scenario }: Scenario) {
  const respondTo = (url: string, path: string): PeerResponse => {
    const members = scenario.lagging?.[url] ?? existing;
    const headers = { "x-etcd-cluster-id": "cc" };
    if (path === "/members") return { status: 200, headers, body: encodePeerMembers(members) };
    const versions = { etcdserver: "3.7.5", etcdcluster: clusterVersion };
    const text =
      path === "/version" ? JSON.stringify(versions) : `${scenario.isDowngrading === true}`;
    return { status: 200, headers, body: Buffer.from(text) };
  };
  return {
    request(
      url: string,
      request: PeerRequest,
      done: (response: PeerResponse | PeerError) => void,
    ): void {
      if (scenario.down?.includes(url) === true)
        done(new PeerError("refused", "connection refused"));
      else done(respondTo(url, request.path));
    },
  };
}

function join(scenario: Scenario) {
  return toPromise(
    joinCluster({
      network: network(scenario),
      log: silentLogger,
      name: "m3",
      members: scenario.configured ?? CONFIGURED,
      options: { electionMs: 1000, maxLearners: scenario.maxLearners ?? 1 },
      compareUrls:
        scenario.compareUrls ??
        (async (a, b) => a.join() === b.join() || `${a.join()} is not ${b.join()}`),
    }),
  );
}

test("a joining member gets the IDs that the cluster assigned", async () => {
  const joined = await join({ down: ["http://1"] });
  assert.deepEqual(joined, { memberId: 3n, clusterId: 0xccn, members: EXISTING });
});

const PUBLISHED = member(3n, "m3", "http://3", { clientUrls: ["http://c3"] });

test("a joining member learns that it has run before, even if the first peer is lagging", async () => {
  const existing = [...EXISTING.slice(0, 2), PUBLISHED];
  const joined = await join({ existing, lagging: { "http://1": EXISTING } });
  assert.deepEqual(joined.members, existing);
});

test("a wiped member does not join if the others are no quorum without it", async () => {
  await assert.rejects(
    join({ existing: [EXISTING[0]!, PUBLISHED], configured: [CONFIGURED[0]!, CONFIGURED[2]!] }),
    /cannot elect a leader without it; .*"etcdctl member replace 3"/,
  );
});

test("joining fails without a response, or if members or URLs differ", async () => {
  await assert.rejects(join({ down: ["http://1", "http://2"] }), {
    message:
      "cannot fetch cluster info from peer urls: " +
      "could not retrieve cluster information from the given URLs",
  });
  await assert.rejects(join({ existing: [] }), /failed to get raft cluster member\(s\)/);
  await assert.rejects(join({ existing: EXISTING.slice(1) }), /member count is unequal/);
  const other = [...EXISTING.slice(0, 2), member(3n, "", "http://elsewhere")];
  await assert.rejects(
    join({ existing: other }),
    /no match found for existing member \(3, \[http:\/\/elsewhere\]\)/,
  );
});

test("joining fails if the cluster version is not compatible", async () => {
  await join({ clusterVersion: "3.0.0" });
  for (const clusterVersion of ["3.8.0", "2.3.0", "not_decided"]) {
    await assert.rejects(join({ clusterVersion }), /incompatible with current running cluster/);
  }
  // During a downgrade, the other members are still one minor version ahead.
  await join({ clusterVersion: "3.8.0", isDowngrading: true });
  await assert.rejects(join({ isDowngrading: true }), /incompatible/);
});

test("joining fails if the cluster has more learners than this member allows", async () => {
  const learners = EXISTING.map((record) => ({ ...record, isLearner: record.id > 1n }));
  await assert.rejects(join({ existing: learners }), {
    message: "membership: too many learner members in cluster",
  });
  await join({ existing: learners, maxLearners: 2 });
});

test("a member of a new cluster that has run before does not start with an empty log", async () => {
  const existing = CONFIGURED.map((record) => ({ ...record, clientUrls: ["http://c"] }));
  const check = (scenario: Scenario) =>
    toPromise(
      checkNotBootstrapped({ network: network(scenario), name: "m3", members: CONFIGURED }),
    );
  const message = /^member 5d has already been bootstrapped; .*"etcdctl member replace 5d"/;
  await assert.rejects(check({ existing }), { message });
  await assert.rejects(check({ existing, lagging: { "http://1": [] } }), { message });
  await check({ existing: CONFIGURED });
  await check({ existing, down: ["http://1", "http://2"] });
});

test("members with identical URLs are matched without waiting for DNS", async () => {
  const joined = await join({ compareUrls: () => assert.fail("a name was resolved") });
  assert.equal(joined.memberId, 3n);
});
