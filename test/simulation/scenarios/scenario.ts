// An interpreter for scripted cluster scenarios. A seed stops reproducing a bug as soon as the code
// changes, so regression tests are written as scripts instead. Each line is one command, which must
// complete within a minute of virtual time.
//
//   members 3 snapshotCount=5       start a cluster with these member options and LIMITS
//   lead 1                          transfer leadership to member 1
//   put a=1 [via=2] [expect=TEXT]   send a request, by default to the leader. TEXT is part of the
//   del a, compact 3, get a=1       expected error, or "none" for no success within 2 s
//   async put a=x*3000 [via=2]      do not wait for the response. x*3000 repeats x 3000 times
//   fill 50                         write 50 values of 2 kB to ten keys
//   lease 1 5                       grant lease 1 with a TTL of 5 s
//   attach 1 50                     attach 50 new keys to lease 1
//   revoke 1, renew 1 [via=2]       revoke or renew lease 1. A TTL of 0 is the error "not found"
//   learner URL                     add a learner that never starts
//   remove 1 [expect=TEXT]          remove a member
//   update URL NEW_URL              change a member's peer URL
//   raw 4 0a09                      propose an unvalidated request: field number and hex bytes
//   cut 1>2 2>1, isolate 1, heal    cut or restore network links
//   delay MS                        set the latency of messages and snapshot chunks
//   clog 1>2 MS                     add latency to one link, until `heal`; allows reordering
//   crash 1 [keep=torn]             cut the power. `keep` is the fate of unsynced writes
//   kill 1, stop 1, start 1         SIGKILL, SIGTERM, restart
//   pause 1 MS                      suspend the process
//   starve 1 MS                     set the duration of each event-loop iteration
//   slow 1 MS                       set the fsync latency
//   fail 1 write 2 EIO              fail the second write from now
//   run MS                          advance virtual time
//   elected                         wait for a leader
//   await 1 applying snapshot       wait until member 1 next logs this message
//   campaign 1                      start an election immediately, as on MsgTimeoutNow
//   respond 3 MS                    advance time while the leader receives delayed heartbeat
//                                   responses from member 3, which a hung disk has silenced
//   watch 1 a [from=5] [progress]   create a watcher, whose events are checked at the end
//   defrag 1                        start a defragmentation
//   shrink 1                        the same, but as if it had already caught up with the leader
//   pin 1, unpin 1                  begin or end a read, for which an installation must wait
//   mutant NAME                     name the mutant that this scenario must detect (mutants/)
//   expect 1|all get a=1|a=- [revision=5]    wait for this local state. "-" means absent
//   expect 1|all learner URL        wait until the member list and Raft both have this learner
//
// Afterward, the network heals, all members restart, and the simulator's final checks run.

import { ALL_REVISIONS, type Pin } from "../../../src/state/mvcc/pins.ts";
import { MessageType, newMessage } from "../../../src/wire/generated/messages/raft.ts";
import { encodeMemberRemoveRequest } from "../../../src/wire/generated/messages/rpc-cluster.ts";
import {
  decodeRangeResponse,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseKeepAliveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { FakeStream } from "../../support/fake-call.ts";
import { overrideLimits } from "../../support/override-limits.ts";
import { SimCluster } from "../cluster/cluster.ts";
import { recover, runFinalChecks } from "../cluster/final-checks.ts";
import { SimCall } from "../cluster/sim-call.ts";
import type { Result } from "../cluster/sim-client.ts";
import { SimClient } from "../cluster/sim-client.ts";
import type { SimNode } from "../cluster/sim-node.ts";
import { drawPlan, type Plan } from "../cluster/swarm.ts";
import { require } from "../cluster/violation.ts";
import { Workload } from "../cluster/workload.ts";
import { replace } from "../mutants/replace.ts";
import type { Operation } from "../sim-disk.ts";
import type { Fate } from "../sim-tree.ts";
import { type Command, parseCommand, requestOf } from "./command.ts";

const LIMIT_MS = 60_000;
/** How long `expect=none` waits. */
const NO_RESPONSE_MS = 2000;
const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

/** Returns a plan without a random workload or random faults. */
function planOf(members: number, options: Record<string, unknown>): Plan {
  const plan = drawPlan(1);
  return {
    ...plan,
    memberCount: members,
    clientCount: 0,
    firstKey: "\0",
    features: new Set(),
    faults: new Set(),
    operations: [],
    weightedOperations: [],
    options: { preVote: true, walSegmentBytes: 65_536, ...options },
    network: {
      ...plan.network,
      delayMs: [0.1, 0.3],
      lossOneIn: Infinity,
      duplicateOneIn: Infinity,
    },
    fates: ["lost"],
    writeMs: [0.01, 0.1],
    syncMs: [0.05, 0.5],
  };
}

export class Scenario {
  #cluster: SimCluster | undefined;
  #workload: Workload | undefined;
  #pin: Pin | undefined;
  readonly #prepare: (cluster: SimCluster) => void;

  constructor(prepare: (cluster: SimCluster) => void = () => {}) {
    this.#prepare = prepare;
  }

  /** Runs the scenario. @throws Error naming the line that fails */
  play(text: string): void {
    for (const [index, line] of text.split("\n").entries()) {
      const parsed = parseCommand(line);
      if (parsed === undefined) continue;
      try {
        this.#perform(parsed);
      } catch (error) {
        throw new Error(`line ${index + 1} (${line.trim()}): ${error}`, { cause: error });
      }
    }
    recover(this.cluster, /* mayLoseMinority */ false);
    runFinalChecks(this.cluster, this.#workload!);
  }

  get cluster(): SimCluster {
    if (this.#cluster === undefined) throw new Error("a scenario must begin with `members`");
    return this.#cluster;
  }

  #perform(parsed: Command): void {
    switch (parsed.command) {
      case "members":
        this.#begin(parsed);
        break;
      case "put":
      case "del":
      case "compact":
      case "get":
      case "lease":
      case "revoke":
      case "learner":
      case "update":
        this.#request(parsed);
        break;
      case "async":
        this.#send(parseCommand(parsed.args.join(" "))!, parsed);
        break;
      case "remove":
        this.#remove(parsed);
        break;
      case "raw":
        this.#propose(Number(parsed.args[0]), Buffer.from(parsed.args[1]!, "hex"));
        break;
      case "fill":
        for (let index = 0; index < Number(parsed.args[0]); index++) {
          this.#request(parseCommand(`put f${index % 10}=x*2000`)!);
        }
        break;
      case "attach":
        for (let index = 0; index < Number(parsed.args[1]); index++) {
          this.#request(parseCommand(`put l${index}=x lease=${parsed.args[0]}`)!);
        }
        break;
      case "renew":
        this.#renew(parsed);
        break;
      case "await":
        this.#awaitLog(this.#node(parsed.args[0]), parsed.args.slice(1).join(" "));
        break;
      case "lead":
        this.#lead(this.#node(parsed.args[0]!));
        break;
      case "elected":
        this.#until(() => this.cluster.leader?.isReady === true, "there is no leader");
        break;
      case "run":
        this.cluster.runFor(Number(parsed.args[0]));
        break;
      case "respond":
        this.#respond(this.#node(parsed.args[0]), Number(parsed.args[1]));
        break;
      case "watch":
        this.#watch(parsed);
        break;
      case "expect":
        this.#expect(parsed);
        break;
      case "cut":
      case "isolate":
      case "heal":
      case "delay":
      case "clog":
        this.#network(parsed);
        break;
      case "mutant":
        break;
      default:
        this.#machine(parsed);
    }
  }

  #begin({ args, options }: Command): void {
    const limits = args.slice(1).map((word) => word.split("="));
    overrideLimits(Object.fromEntries(limits.map(([name, value]) => [name, Number(value)])));
    const cluster = new SimCluster(planOf(Number(args[0]), options));
    this.#cluster = cluster;
    this.#prepare(cluster);
    this.#workload = new Workload(cluster);
    for (const node of cluster.nodes) cluster.start(node);
    this.#until(
      () => cluster.nodes.every(({ isReady }) => isReady),
      "not all members became ready",
    );
  }

  #node(name: string | number | boolean | undefined): SimNode {
    if (name !== undefined) return this.cluster.nodes[Number(name) - 1]!;
    this.#until(() => this.cluster.leader?.isReady === true, "there is no leader");
    return this.cluster.leader!;
  }

  #until(condition: () => boolean, failure: string | (() => string)): void {
    const isTrue = this.cluster.runUntil(condition, LIMIT_MS);
    require(isTrue, "scenario expectation", () =>
      typeof failure === "string" ? failure : failure());
  }

  #send(parsed: Command, { options }: Command): { result: Result; isDone: boolean } {
    const reply: { result: Result; isDone: boolean } = { result: undefined, isDone: false };
    const client = new SimClient(0, this.cluster, this.cluster.world.random.fork("scenario"));
    client.node = this.#node(options["via"]);
    if (parsed.command === "revoke") this.#workload!.leases.expectRevoke(BigInt(parsed.args[0]!));
    const { path, request } = requestOf(parsed, client.node.member?.state.members.all() ?? []);
    client.send(parsed.args.join(" "), path, request, (result) => {
      Object.assign(reply, { result, isDone: true });
    });
    return reply;
  }

  #request(parsed: Command): void {
    const { expect } = parsed.options;
    const reply = this.#send(parsed, parsed);
    if (expect === "none") {
      this.cluster.runFor(NO_RESPONSE_MS);
      require(!(reply.result instanceof Uint8Array), "scenario expectation", () =>
        "the request unexpectedly succeeded");
      return;
    }
    this.#until(() => reply.isDone, "no response");
    const text =
      reply.result instanceof Uint8Array ? "ok" : (reply.result?.message ?? "no response");
    require(text.includes(`${expect ?? "ok"}`), "scenario expectation", () =>
      `the response is ${text}`);
    if (parsed.command === "get" && reply.result instanceof Uint8Array) {
      const { kvs } = decodeRangeResponse(reply.result);
      this.#compare(parsed.args[0]!, kvs[0] && Buffer.from(kvs[0].value).toString("latin1"));
    }
  }

  #remove({ args, options }: Command): void {
    const client = new SimClient(0, this.cluster, this.cluster.world.random.fork("scenario"));
    client.node = this.#node(options["via"]);
    const request = encodeMemberRemoveRequest({ id: this.#node(args[0]).memberId! });
    let text = "";
    client.send("remove", "/etcdserverpb.Cluster/MemberRemove", request, (result) => {
      text = result instanceof Uint8Array ? "ok" : (result?.message ?? "no response");
    });
    this.#until(() => text !== "", "no response");
    const isExpected = text.includes(`${options["expect"] ?? "ok"}`);
    require(isExpected, "scenario expectation", () => `the response is ${text}`);
  }

  #renew({ args, options }: Command): void {
    const method = this.#node(options["via"]).methods!.get("/etcdserverpb.Lease/LeaseKeepAlive");
    let text = "";
    const onResponse = (response: Uint8Array): void => {
      text = decodeLeaseKeepAliveResponse(response).ttl > 0 ? "ok" : "not found";
    };
    const request = encodeLeaseKeepAliveRequest({ id: BigInt(args[0]!) });
    if (method?.kind === "bidi-stream") {
      method.open(new FakeStream(onResponse, {}, "root")).onMessage(request, 0, request.length);
    }
    this.#until(() => text !== "", "no response");
    const isExpected = text === (options["expect"] ?? "ok");
    require(isExpected, "scenario expectation", () => `the response is ${text}`);
  }

  #respond(node: SimNode, durationMs: number): void {
    const leader = this.#node(undefined);
    const { id: to, status, options } = leader.member!;
    const { handlers } = this.cluster.world.network.networkOf(BigInt(leader.number))!;
    const type = MessageType.MsgHeartbeatResp;
    for (let ms = 0; ms < durationMs; ms += options.tickMs) {
      handlers!.onMessage({ ...newMessage(), type, from: node.memberId!, to, term: status.term });
      this.cluster.runFor(options.tickMs);
    }
  }

  #awaitLog(node: SimNode, expected: string): void {
    let isLogged = false;
    const restore = replace(this.cluster, "logged", (logged) => (from, level, message, fields) => {
      isLogged ||= from === node && message === expected;
      logged.call(this.cluster, from, level, message, fields);
    });
    this.#until(() => isLogged, "the message was not logged");
    restore();
  }

  #propose(field: number, request: Uint8Array): void {
    const waiter = { settle() {}, fail() {} };
    this.#node(undefined).member!.admission.chain.writeInternal(field, request, waiter);
  }

  #compare(expected: string, value: string | undefined): void {
    const [key, want] = expected.split("=");
    require(`${value ?? "-"}` === want, "scenario expectation", () => `${key} is ${value ?? "-"}`);
  }

  #lead(node: SimNode): void {
    const { cluster } = this;
    let isMoving = false;
    this.#until(() => {
      const { leader } = cluster;
      if (leader === node) return true;
      if (isMoving || leader?.isReady !== true) return false;
      isMoving = true;
      leader.member!.cluster.leadership.move(node.member!.id, () => {
        isMoving = false;
      });
      return false;
    }, `m${node.number} did not become the leader`);
  }

  #network({ command, args }: Command): void {
    const { network } = this.cluster.world;
    if (command === "heal") network.heal();
    else if (command === "delay") {
      const ms = Number(args[0]);
      network.faults = { ...network.faults, delayMs: [ms, ms] };
    } else if (command === "clog") {
      const [from, to] = args[0]!.split(">");
      network.faults.reorders = true;
      network.clog(BigInt(from!), BigInt(to!), Number(args[1]), /* durationMs */ Infinity);
    } else if (command === "isolate") network.isolate(BigInt(args[0]!));
    else {
      for (const pair of args) {
        const [from, to] = pair.split(">");
        network.cut(BigInt(from!), BigInt(to!));
      }
    }
  }

  #machine({ command, args, options }: Command): void {
    const { cluster } = this;
    const node = this.#node(args[0]);
    const { disk } = node.machine;
    switch (command) {
      case "crash":
        if (options["keep"] !== undefined) disk.fates = [options["keep"] as Fate];
        node.crash();
        break;
      case "kill":
        node.kill();
        break;
      case "stop":
        node.stop(() => {});
        this.#until(() => !node.isUp, "the member did not stop");
        break;
      case "start":
        require(cluster.start(node), "scenario expectation", () => String(node.lastError));
        break;
      case "pause":
        node.machine.pause(Number(args[1]));
        break;
      case "starve":
        node.machine.clock.loopIterationMs = Number(args[1]);
        break;
      case "slow":
        disk.syncMs = [Number(args[1]), Number(args[1])];
        break;
      case "fail":
        cluster.faultyDisks.add(node);
        disk.failAt(args[1] as Operation, Number(args[2]), args[3] as "EIO" | "ENOSPC");
        break;
      case "campaign":
        this.#campaign(node);
        break;
      case "pin":
        this.#pin = node.member!.mvcc.pins.acquire(ALL_REVISIONS);
        break;
      case "unpin":
        this.#pin!.release();
        break;
      case "defrag":
        node.member!.maintenance.defragmenter.request(() => {});
        break;
      case "shrink":
        node.member!.backend.defragment(() => {});
        break;
      default:
        throw new Error(`no such command: ${command}`);
    }
  }

  #campaign(node: SimNode): void {
    const { id } = node.member!;
    const { term } = node.member!.status;
    const timeoutNow = { type: MessageType.MsgTimeoutNow, from: id, to: id, term };
    const port = this.cluster.world.network.networkOf(node.machine.id);
    port!.handlers!.onMessage({ ...newMessage(), ...timeoutNow });
  }

  #watch({ args, options }: Command): void {
    const node = this.#node(args[0]);
    const client = this.#workload!.watchers.watchAt(node, {
      key: bytes(args[1]!),
      startRevision: Number(options["from"] ?? 0),
    });
    if (args.includes("progress")) client.requestProgress();
  }

  /** Polls each member's local state with serializable reads until it matches. */
  #expect({ args, options }: Command): void {
    const ready = this.cluster.nodes.filter(({ isReady }) => isReady);
    const nodes = args[0] === "all" ? ready : [this.#node(args[0])];
    for (const node of nodes) {
      let failure = "the member is not ready";
      this.#until(
        () => {
          if (!node.isReady) return false;
          failure =
            args[1] === "learner"
              ? describeNonLearner(node, args[2]!)
              : this.#describeMismatch(node, args[2]!, options["revision"]);
          return failure === "";
        },
        () => `m${node.number}: ${failure}`,
      );
    }
  }

  /** Describes how the member's state differs from the expected state. Empty if they match. */
  #describeMismatch(node: SimNode, expected: string, revision: unknown): string {
    const [key, want] = expected.split("=") as [string, string];
    const member = node.member!;
    if (revision !== undefined && member.status.revision !== revision) {
      return `the revision is ${member.status.revision}`;
    }
    const request = encodeRangeRequest({ key: bytes(key), serializable: true });
    let text = "nothing";
    const method = node.methods!.get("/etcdserverpb.KV/Range");
    const call = new SimCall((response) => {
      if (!(response instanceof Uint8Array)) return;
      const [kv] = decodeRangeResponse(response).kvs;
      text = kv === undefined ? "-" : Buffer.from(kv.value).toString("latin1");
    });
    if (method?.kind === "unary") method.handle(call, request, 0, request.length);
    return text === want ? "" : `${key} is ${text}`;
  }
}

/** Describes why `node` does not consider the member at `url` a learner. Empty if it does. */
function describeNonLearner({ member }: SimNode, url: string): string {
  const found = member!.state.members.all().find(({ peerUrls }) => peerUrls.includes(url));
  if (found === undefined) return `no member has the URL ${url}`;
  if (!found.isLearner) return "the member list has it as a voter";
  const { learners } = member!.status.raftStatus().confState;
  return learners.includes(found.id) ? "" : "Raft does not have it as a learner";
}
