// The script of a run that checks `etcdctl status` (status-oracle.ts): a few incidents, one at a
// time, under the usual workload and safety checks. An incident is a fault, which `status` must
// diagnose, or routine work, during which it must stay HEALTHY.

import {
  encodeMemberAddRequest,
  encodeMemberPromoteRequest,
  encodeMemberRemoveRequest,
} from "../../../src/wire/generated/messages/rpc-cluster.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeMoveLeaderRequest } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { ProblemCode } from "../../../src/wire/problem-table.ts";
import { BLOCKED_ROUTE_CODES } from "../sim-network.ts";
import type { SimRandom } from "../sim-random.ts";
import type { SimCluster } from "./cluster.ts";
import { startAddedMembers } from "./membership-workload.ts";
import { DUTY_CYCLES } from "./nemesis.ts";
import { reclaim } from "./reclaim.ts";
import { SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";
import { type Fault, StatusOracle } from "./status-oracle.ts";
import { require } from "./violation.ts";

const INCIDENTS_PER_RUN = 3;
/** A disk's problems show only when it is written to. */
const WRITE_INTERVAL_MS = 1000;
/** The time for a cluster to form, or for a member to stop or start. */
const STEP_LIMIT_MS = 60_000;
/** After a member has become ready, its peers may take this long to reconnect and poll it. */
const SETTLE_MS = 2000;
const QUIET_MS = 6000;
const IMPORTED_KEYS = 100;
const IMPORTED_VALUE_BYTES = 5000;
/** Growth is projected only after 10 minutes, so some imports are watched for that long. */
const FORECAST_MS: number = 11 * 60_000;
const FORECAST_ONE_IN = 4;

interface Scene {
  readonly cluster: SimCluster;
  readonly oracle: StatusOracle;
  readonly random: SimRandom;
  /** The member that a fault hits, which is the leader in about half of the cases. */
  readonly node: SimNode;
  readonly peers: readonly SimNode[];
}

/** True of a member that is slow to respond, but says nothing about the cause. */
const UNREACHABLE: ProblemCode[] = ["member-unreachable"];
/** Until the probes of all links have come in, only the network as such can be blamed. */
const NETWORK: ProblemCode[] = [
  ...UNREACHABLE,
  ...([
    "member-partitioned",
    "peer-link",
    "link-mtu",
    "link-down",
    "link-one-way",
    "link-lossy",
    "link-slow",
  ] as const),
];

const FAULTS = {
  crash({ cluster, node }: Scene): Fault {
    node.crash();
    const end = (): void => void cluster.start(node);
    const earlyCodes = ["endpoint-connection"] as const;
    return { description: "", codes: UNREACHABLE, earlyCodes, nodes: [node], end };
  },

  freeze({ node }: Scene): Fault {
    const { clock } = node.machine;
    clock.starve({ runMs: 0, stopMs: 1000 });
    const end = (): void => clock.starve(undefined);
    const earlyCodes = ["endpoint-connection"] as const;
    return { description: "", codes: UNREACHABLE, earlyCodes, nodes: [node], end };
  },

  starvation({ node, random }: Scene): Fault {
    const { clock } = node.machine;
    const cycle = random.pick(DUTY_CYCLES);
    clock.starve(cycle);
    return {
      description: JSON.stringify(cycle),
      codes: ["cpu-starvation"],
      earlyCodes: UNREACHABLE,
      nodes: [node],
      end: () => clock.starve(undefined),
    };
  },

  clockSkew({ node, random }: Scene): Fault {
    const skewMs = random.pick([1, -1]) * random.pick([2000, 60_000, 3_600_000]);
    node.machine.setWallSkew(skewMs);
    const end = (): void => node.machine.setWallSkew(0);
    return { description: `${skewMs} ms`, codes: ["clock-skew"], nodes: [node], end };
  },

  hungDisk({ node }: Scene): Fault {
    const { disk } = node.machine;
    disk.hang();
    return { description: "", codes: ["disk-hung"], nodes: [node], end: () => disk.resume() };
  },

  slowDisk({ cluster, node, random }: Scene): Fault {
    const { disk } = node.machine;
    const syncMs = random.pick([150, 300, 800]);
    disk.syncMs = [syncMs, 1.5 * syncMs];
    const end = (): void => {
      disk.syncMs = cluster.plan.syncMs;
    };
    return { description: `${syncMs} ms`, codes: ["slow-disk"], nodes: [node], end };
  },

  lossyLink(scene: Scene): Fault {
    const lossRatio = scene.random.pick([0.1, 0.2, 0.3]);
    return impairLinks(scene, `${lossRatio}`, "link-lossy", (self, peer) => {
      scene.cluster.world.network.degrade(self, peer, { lossRatio });
      scene.cluster.world.network.degrade(peer, self, { lossRatio });
    });
  },

  slowLink(scene: Scene): Fault {
    const extraMs = scene.random.pick([150, 400, 1200]);
    const fault = impairLinks(scene, `${extraMs} ms`, "link-slow", (self, peer) =>
      scene.cluster.world.network.degrade(self, peer, { extraMs }),
    );
    // Without pre-vote, a member whose messages outlast the election timeout disrupts every term.
    const { preVote, electionMs } = scene.node.options;
    return { ...fault, repeatsElections: !preVote && extraMs > electionMs };
  },

  flappingLink(scene: Scene): Fault {
    const { network, schedule } = scene.cluster.world;
    const [downMs, upMs] = [scene.random.pick([1500, 3000]), 4000];
    let hasEnded = false;
    const flap = (self: bigint, peer: bigint): void => {
      if (hasEnded) return;
      network.partition([self], [peer]);
      schedule.after(downMs, () => network.heal());
      schedule.after(downMs + upMs, () => flap(self, peer));
    };
    const end = (): void => {
      hasEnded = true;
    };
    const fault = impairLinks(scene, `down for ${downMs} ms`, "link-lossy", flap);
    return { ...fault, end };
  },

  smallPackets(scene: Scene): Fault {
    const fault = impairLinks(scene, "", "link-mtu", (self, peer) => {
      scene.cluster.world.network.degrade(self, peer, { maxBytes: 1400 });
      scene.cluster.world.network.degrade(peer, self, { maxBytes: 1400 });
    });
    // Only a large entry blocks the log, and it may come late or after the fault.
    const request = encodePutRequest({ key: Buffer.from("import/0"), value: new Uint8Array(2000) });
    scene.cluster.world.schedule.after(scene.random.between(0, 45_000), () =>
      clientOf(scene, scene.node).send("large put", Paths.KV.Put, request, () => {}),
    );
    return fault;
  },

  /** The member's packets arrive, but none reach it. */
  oneWayLink(scene: Scene): Fault {
    return impairLinks(scene, "", "link-one-way", (self, peer) =>
      scene.cluster.world.network.cut(peer, self),
    );
  },

  partition(scene: Scene): Fault {
    const fault = impairLinks(scene, "", "link-down", (self, peer) =>
      scene.cluster.world.network.partition([self], [peer]),
    );
    return fault.nodes.length === 1 ? { ...fault, codes: ["member-partitioned"] } : fault;
  },

  /** A partition that the kernels report with an error, so that no request times out. */
  blockedRoute(scene: Scene): Fault {
    const { network } = scene.cluster.world;
    const [cause, code] = scene.random.pick(Object.entries(BLOCKED_ROUTE_CODES));
    const fault = impairLinks(scene, cause, "link-down", (self, peer) => {
      network.blockRoute(self, peer, code);
      network.blockRoute(peer, self, code);
    });
    return fault.nodes.length === 1 ? { ...fault, codes: ["member-partitioned"] } : fault;
  },
};

/** Impairs one of the member's links, or all of them. */
function impairLinks(
  { cluster, node, peers, random }: Scene,
  description: string,
  code: ProblemCode,
  impair: (self: bigint, peer: bigint) => void,
): Fault {
  const peer = random.oneIn(2) ? random.pick(peers) : undefined;
  for (const { machine } of peer ? [peer] : peers) impair(node.machine.id, machine.id);
  return {
    description,
    codes: [code],
    earlyCodes: NETWORK,
    nodes: peer ? [node, peer] : [node],
    end: () => cluster.world.network.heal(),
  };
}

const ROUTINE_WORK = {
  async import(scene: Scene): Promise<void> {
    const { cluster, oracle, random, node } = scene;
    const value = new Uint8Array(IMPORTED_VALUE_BYTES);
    for (let at = 0; at < IMPORTED_KEYS; at++) {
      const request = encodePutRequest({ key: Buffer.from(`import/${at}`), value });
      const put = (): void => clientOf(scene, node).send("import", Paths.KV.Put, request, () => {});
      cluster.world.schedule.after(random.between(0, QUIET_MS), put);
    }
    await oracle.expectHealthy(QUIET_MS);
    if (random.oneIn(FORECAST_ONE_IN))
      await oracle.expectHealthy(FORECAST_MS - cluster.world.nowMs);
  },

  /** Compacts, defragments and moves the leader, at times that may coincide with a query. */
  async maintenance(scene: Scene): Promise<void> {
    const { cluster, oracle, random, node, peers } = scene;
    for (const target of [node, ...peers, node, ...peers]) {
      const request = encodeMoveLeaderRequest({ targetID: target.memberId! });
      cluster.world.schedule.after(random.between(1900, 2100), () => {
        const client = clientOf(scene, cluster.leader ?? node).unchecked();
        client.send(`move leader to m${target.number}`, Paths.Maintenance.MoveLeader, request, () =>
          reclaim(clientOf(scene, target), () => {}),
        );
      });
      await oracle.expectHealthy(QUIET_MS / 2);
    }
  },

  /** Restarts the leader whenever it can, which causes the most leader changes. */
  async rollingRestart({ cluster, node, peers }: Scene): Promise<void> {
    const remaining = new Set([node, ...peers]);
    while (remaining.size > 0) {
      const { leader } = cluster;
      const next = leader !== undefined && remaining.has(leader) ? leader : [...remaining][0]!;
      remaining.delete(next);
      const { generation } = next;
      next.stop(() => cluster.world.schedule.after(1000, () => cluster.start(next)));
      await settle(cluster, () => next.generation > generation);
    }
  },

  /** Adds a learner, promotes it, and removes an old member. */
  async replacement(scene: Scene): Promise<void> {
    const { cluster, node, peers } = scene;
    const added = cluster.addNode({
      ...cluster.optionsFor(cluster.nodes.length + 1),
      autoJoin: undefined,
    });
    added.staysDown = true;
    const recordOf = ({ url }: SimNode) =>
      peers[0]!.member!.state.members.all().find(({ peerUrls }) => peerUrls.includes(url));
    const change = (path: string, request: Uint8Array, isDone: () => boolean): void => {
      if (isDone()) return;
      // Only the leader accepts a promotion from a client that authenticates with a certificate.
      const target = (path === Paths.Cluster.MemberPromote && cluster.leader) || peers[0]!;
      clientOf(scene, target).send(path, path, request, () => {
        cluster.world.schedule.after(1000, () => change(path, request, isDone));
      });
    };

    const isAdded = (): boolean => recordOf(added) !== undefined;
    const addition = encodeMemberAddRequest({ peerURLs: [added.url], isLearner: true });
    change(Paths.Cluster.MemberAdd, addition, isAdded);
    await settle(cluster, isAdded);
    startAddedMembers(cluster);
    await settle(cluster);

    const isPromoted = (): boolean => recordOf(added)?.isLearner === false;
    const promotion = encodeMemberPromoteRequest({ id: added.memberId! });
    change(Paths.Cluster.MemberPromote, promotion, isPromoted);
    await expectHealthyUntil(scene, isPromoted);

    const isRemoved = (): boolean => recordOf(node) === undefined;
    change(
      Paths.Cluster.MemberRemove,
      encodeMemberRemoveRequest({ id: node.memberId! }),
      isRemoved,
    );
    await settle(cluster, () => isRemoved() && !node.isUp);
  },
};

export const INCIDENTS: readonly string[] = [...Object.keys(FAULTS), ...Object.keys(ROUTINE_WORK)];

/** Runs the named incidents, or a random selection. The members must have been started. */
export async function checkDiagnoses(
  cluster: SimCluster,
  names?: readonly string[],
): Promise<void> {
  const random = cluster.world.random.fork("incidents");
  const oracle = new StatusOracle(cluster);
  await settle(cluster);
  const stopWriting = writeSteadily(cluster, random.fork("writer"));
  await oracle.expectHealthy(QUIET_MS);
  for (const name of names ?? drawIncidents(random)) {
    const { leader, upNodes } = cluster;
    const node = leader !== undefined && random.oneIn(3) ? leader : random.pick(upNodes);
    const scene = { cluster, oracle, random, node, peers: upNodes.filter((up) => up !== node) };
    cluster.trace.add(`incident ${name} m${node.number}`);
    cluster.count(`incident ${name}`);
    if (name in ROUTINE_WORK) {
      await ROUTINE_WORK[name as keyof typeof ROUTINE_WORK](scene);
      await oracle.expectHealthy(QUIET_MS);
      continue;
    }
    const fault = FAULTS[name as keyof typeof FAULTS](scene);
    const victims = fault.nodes.map((up) => `m${up.number}${up === leader ? " (leader)" : ""}`);
    const description = `${name} ${fault.description} at ${victims.join(" and ")}`;
    await oracle.expectDiagnosis({ ...fault, description });
  }
  stopWriting();
}

function drawIncidents(random: SimRandom): Set<string> {
  const names = new Set<string>();
  while (names.size < INCIDENTS_PER_RUN) names.add(random.pick(INCIDENTS));
  return names;
}

function clientOf(
  { cluster, random }: Pick<Scene, "cluster" | "random">,
  node: SimNode,
): SimClient {
  return Object.assign(new SimClient(0, cluster, random), { node });
}

/** Writes without waiting for responses. Returns a function that stops it. */
function writeSteadily(cluster: SimCluster, random: SimRandom): () => void {
  const request = encodePutRequest({ key: Buffer.from("steady") });
  let isStopped = false;
  const write = (): void => {
    if (isStopped) return;
    const client = clientOf({ cluster, random }, random.pick(cluster.upNodes));
    client.send("steady put", Paths.KV.Put, request, () => {});
    cluster.world.schedule.after(WRITE_INTERVAL_MS, write);
  };
  write();
  return () => {
    isStopped = true;
  };
}

/** Waits, without judging `status`, until `isDone` and every member is ready. */
async function settle(cluster: SimCluster, isDone = (): boolean => true): Promise<void> {
  const isSettled = (): boolean =>
    isDone() && cluster.nodes.every(({ staysDown, isReady }) => staysDown || isReady);
  require(cluster.runUntil(isSettled, STEP_LIMIT_MS), "routine work finishes", () => `${isDone}`);
  await cluster.runAsync(SETTLE_MS);
}

async function expectHealthyUntil(
  { cluster, oracle }: Scene,
  isDone: () => boolean,
): Promise<void> {
  const limitMs = cluster.world.nowMs + STEP_LIMIT_MS;
  await oracle.expectHealthy(QUIET_MS, () => isDone() || cluster.world.nowMs > limitMs);
  require(isDone(), "routine work finishes", () => `${isDone}`);
}
