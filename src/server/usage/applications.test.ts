import assert from "node:assert/strict";
import { test } from "node:test";
import { ClientInfo } from "../../wire/rpc.ts";
import { Applications, MAX_APPLICATIONS } from "./applications.ts";

const TTL_SECONDS = 30;

class Harness {
  nowMs = 0;
  readonly members = [this.newMember(), this.newMember()];

  newMember(): Applications {
    return new Applications({ monotonicMs: () => this.nowMs });
  }

  /** Calls `send` every 10 s. The members exchange their reports as often, with some delay. */
  run(seconds: number, send: () => void = () => {}): void {
    for (let elapsed = 0; elapsed < seconds; elapsed += 10) {
      send();
      const reports = this.members.map((member) => member.report());
      this.nowMs += 100;
      for (const [at, member] of this.members.entries()) member.merge(reports[1 - at]!, this.nowMs);
      this.nowMs += 9900;
    }
  }

  renew(member: number, host: number, agent = "Patroni/4.0"): void {
    const clientInfo = new ClientInfo(`10.0.0.${host}:40000`, "", agent);
    this.members[member]!.onRenewal(clientInfo, "patroni", TTL_SECONDS);
  }

  /** Returns the number of lost applications, as each member sees it. */
  lost(): number[] {
    return this.members.map((member) => member.report().filter(({ lost }) => lost).length);
  }
}

test("an application is lost once its lease runs out, until it returns or an hour has passed", () => {
  const harness = new Harness();
  const other = new ClientInfo("10.0.0.9:1");
  const writeAsOther = (): void => harness.members[0]!.onWrite(other, "other");
  harness.run(70, () => harness.renew(0, 21));
  harness.run(10, writeAsOther);
  assert.deepEqual(harness.lost(), [0, 0]);
  harness.run(100, writeAsOther);
  assert.deepEqual(harness.lost(), [1, 1]);
  harness.run(10, () => harness.renew(1, 21));
  assert.deepEqual(harness.lost(), [0, 0]);
  harness.run(30);
  assert.deepEqual(harness.lost(), [1, 1]);
  harness.run(3600);
  assert.deepEqual(
    harness.members.flatMap((member) => member.report()),
    [],
  );
});

test("an application that moves to another host, member or version is not lost", () => {
  const harness = new Harness();
  harness.run(70, () => harness.renew(0, 21));
  harness.members[0]!.onConnectionTimeout("10.0.0.21:40000");
  harness.run(120, () => {
    harness.renew(1, 22, "Patroni/4.1");
    assert.deepEqual(harness.lost(), [0, 0]);
  });
});

test("a brief client, a finished job and one that revokes its lease are not lost", () => {
  const harness = new Harness();
  const [member] = harness.members as [Applications];
  const [job, locker] = [new ClientInfo("10.0.0.1:1", "", "job"), new ClientInfo("10.0.0.2:1")];
  harness.run(40, () => harness.renew(0, 21));
  harness.run(120, () => {
    member.onWrite(job, "");
    member.onRenewal(locker, "", TTL_SECONDS);
  });
  member.onRevoke(locker, "");
  harness.run(120);
  assert.deepEqual(harness.lost(), [0, 0]);
});

test("an application without a lease is lost if its connection times out", () => {
  const harness = new Harness();
  const clientInfo = new ClientInfo("10.0.0.21:40000");
  harness.run(70, () => harness.members[0]!.onWrite(clientInfo, ""));
  harness.run(30);
  harness.members[0]!.onConnectionTimeout("10.0.0.22:40001");
  assert.deepEqual(harness.lost(), [0, 0]);
  harness.members[0]!.onConnectionTimeout("10.0.0.21:40001");
  harness.run(10);
  assert.deepEqual(harness.lost(), [1, 1]);
});

test("the table survives a rolling restart and a flood of user agents", () => {
  const harness = new Harness();
  harness.run(70, () => harness.renew(0, 21));
  for (const at of [0, 1]) {
    harness.members[at] = harness.newMember();
    harness.run(20);
  }
  for (let n = 0; n < 100; n++) harness.renew(0, 9, `agent${n}`);
  assert.equal(harness.members[0]!.report().length, MAX_APPLICATIONS);
  assert.deepEqual(harness.lost(), [1, 1]);
});
