import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../../test/simulation/world.ts";
import { silentLogger } from "../../base/log.ts";
import { TaskScope } from "../../io/task.ts";
import { EventLog } from "./event-log.ts";

const PATH = "/data/member/quorate-events";

function setUp() {
  const world = new SimWorld(1);
  const machine = world.machine(1n);
  /** Kills the process once its writes have completed, and starts the next one. */
  const restart = (): EventLog => {
    world.runFor(1000);
    machine.kill();
    const { disk, clock } = machine.start();
    disk.makeDirectory("/data/member");
    const events = new EventLog({
      disk,
      clock,
      tasks: new TaskScope(),
      log: silentLogger,
      options: { dataDir: "/data", walDir: undefined },
      members: { find: () => undefined },
    });
    events.start({ isQuarantined: false });
    return events;
  };
  machine.start();
  return { world, disk: machine.disk, restart };
}

const textsOf = (events: EventLog, kind: string): string[] =>
  events.list().flatMap((event) => (event.kind === kind ? event.text : []));

test("the newest events of each kind survive a restart, in a file of bounded size", () => {
  const { disk, restart } = setUp();
  const before = restart();
  before.leaderChanged(7n, 2);
  for (let revision = 1; revision <= 500; revision++) before.compacted(revision);
  before.record("backup", "é".repeat(5000), { failed: true });
  assert.deepEqual(restart().list().slice(0, -1), before.list());
  assert.equal(textsOf(before, "election").length, 1);
  assert.equal(textsOf(before, "compaction")[0], "Compacted to revision 451");
  assert.ok(disk.contentsOf("/data/member").get("quorate-events")!.length < 60_000);
});

test("an event that is observed again after a restart is listed once", () => {
  const { restart } = setUp();
  restart().compacted(5);
  const events = restart();
  events.compacted(5);
  assert.deepEqual(textsOf(events, "compaction"), ["Compacted to revision 5"]);
});

test("a corrupted slot loses only one event, and a failed write is retried", () => {
  const { world, disk, restart } = setUp();
  const events = restart();
  events.record("backup", "corrupted");
  world.runFor(1000);
  disk.flipBit(PATH, 8 * 1050);
  disk.failAt("write", 1, "ENOSPC");
  events.record("backup", "failed");
  events.record("backup", "kept");
  world.runFor(10_000);
  restart().record("backup", "new");
  assert.match(textsOf(restart(), "backup").join(), /^failed,kept,new$/);
});

test("recording an event does not wait for a hung disk", () => {
  const { world, disk, restart } = setUp();
  const events = restart();
  disk.hang();
  for (const revision of [1, 2]) events.compacted(revision);
  world.runFor(1000);
  assert.deepEqual(disk.callsWhileHung, []);
  assert.equal(textsOf(events, "compaction").length, 2);
  disk.resume();
  assert.equal(textsOf(restart(), "compaction").length, 2);
});
