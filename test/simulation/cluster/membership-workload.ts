// The membership workload: adds and starts a learner, promotes it once it has caught up, and
// removes members, sometimes including an initial member. Like an operator, it makes one change at
// a time.
//
// Removed members are left running, to verify that they shut down on their own.

import type { JoinedCluster } from "../../../src/server/options.ts";
import {
  decodeMemberAddResponse,
  encodeMemberAddRequest,
  encodeMemberPromoteRequest,
  encodeMemberRemoveRequest,
} from "../../../src/wire/generated/messages/rpc-cluster.ts";
import {
  AlarmAction,
  encodeAlarmRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { urlOf } from "../sim-network.ts";
import type { SimCluster } from "./cluster.ts";
import type { Result, SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";

/** Limits how many machines a run may use. */
const MAX_MACHINES = 8;
const SERVICE = "/etcdserverpb.Cluster/";

export class MembershipWorkload {
  readonly #cluster: SimCluster;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  act(client: SimClient, done: (result: Result) => void): void {
    const { nodes } = this.#cluster;
    const { random } = client;
    const learner = nodes.find((node) => node.isReady && node.member!.status.isLearner);
    if (learner !== undefined && random.oneIn(2)) {
      this.#promote(client, learner, done);
    } else if (learner !== undefined || (random.oneIn(3) && this.#votersLeft > 3)) {
      this.#remove(client, learner ?? random.pick(nodes.filter(({ isUp }) => isUp)), done);
    } else if (nodes.length < MAX_MACHINES) {
      this.#add(client, done);
    } else done(new Uint8Array(0));
  }

  get #votersLeft(): number {
    const member = this.#cluster.leader?.member;
    return member?.state.members.confState().voters.length ?? 0;
  }

  #add(client: SimClient, done: (result: Result) => void): void {
    const cluster = this.#cluster;
    const number = cluster.nodes.length + 1;
    const node = cluster.addNode({ ...cluster.optionsFor(number), autoJoin: undefined });
    node.staysDown = true;
    const url = urlOf(node.machine.id);
    // Adding a voter that never starts can cause quorum loss. Adding a learner cannot.
    const isSafe = cluster.nodes.every(({ staysDown, isUp }) => staysDown || isUp);
    const isLearner = !isSafe || !client.random.oneIn(4);
    const request = encodeMemberAddRequest({ peerURLs: [url], isLearner });
    client.send(`add m${number}`, `${SERVICE}MemberAdd`, request, (result) => {
      if (result instanceof Uint8Array) {
        const { member, members } = decodeMemberAddResponse(result);
        const known = members.map(({ id, name, peerURLs, clientURLs, isLearner }) => {
          return { id, name, isLearner, peerUrls: peerURLs, clientUrls: clientURLs };
        });
        join(cluster, node, member!.id, known);
      }
      done(result);
    });
  }

  #promote(client: SimClient, node: SimNode, done: (result: Result) => void): void {
    const request = encodeMemberPromoteRequest({ id: node.member!.id });
    const name = `promote m${node.number}`;
    client.send(name, `${SERVICE}MemberPromote`, request, (result) => {
      if (result instanceof Uint8Array) this.#cluster.count("promoted");
      done(result);
    });
  }

  #remove(client: SimClient, node: SimNode, done: (result: Result) => void): void {
    const { id } = node.member!;
    const request = encodeMemberRemoveRequest({ id });
    client.send(`remove m${node.number}`, `${SERVICE}MemberRemove`, request, (result) => {
      if (result instanceof Uint8Array) {
        this.#cluster.count("removed");
        if (client.random.oneIn(2)) raiseAlarm(client, id);
      }
      done(result);
    });
  }
}

/**
 * Simulates a NOSPACE alarm that was in flight when its member was removed. The alarm must not
 * block writes.
 */
function raiseAlarm(client: SimClient, memberID: bigint): void {
  const request = encodeAlarmRequest({ action: AlarmAction.ACTIVATE, memberID, alarm: 1 });
  client.send("late alarm", "/etcdserverpb.Maintenance/Alarm", request, () => {});
}

/**
 * Starts members whose `member add` was committed but whose response was lost. A single-member
 * cluster that has added a second voter has no quorum until that voter starts.
 */
export function startAddedMembers(cluster: SimCluster): void {
  for (const node of cluster.nodes) {
    if (!node.staysDown || node.memberId !== undefined) continue;
    const url = urlOf(node.machine.id);
    for (const { member } of cluster.upNodes) {
      const known = member!.state.members.all();
      const added = known.find(({ peerUrls }) => peerUrls[0] === url);
      if (added === undefined) continue;
      join(cluster, node, added.id, known);
      break;
    }
  }
}

/** Starts a new member with the settings that `member add` returns. */
function join(
  cluster: SimCluster,
  node: SimNode,
  memberId: bigint,
  members: JoinedCluster["members"],
): void {
  const existing = cluster.upNodes[0]?.member;
  if (existing === undefined) return;
  const joined = { memberId, clusterId: existing.clusterId, members };
  const peers = members.map(({ id, name, peerUrls }) => {
    return [id === memberId ? node.options.name : name || `${id}`, peerUrls] as const;
  });
  node.options = { ...node.options, joined, initialCluster: new Map(peers) };
  node.staysDown = false;
  cluster.count("joined");
  cluster.start(node);
}
