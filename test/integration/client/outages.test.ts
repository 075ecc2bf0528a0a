// An application keeps working while one member is unhealthy, and recovers fully after a total
// network outage. `npm run test:e2e -- outages` injects every fault for one minute.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { OUTAGES, OutageFixture } from "./outages.ts";

let fixture: OutageFixture;
before(async () => {
  fixture = await OutageFixture.start();
});
after(() => fixture.close());

for (const [name, isPartial] of [
  ["a follower is cut off from its peers", true],
  ["half-open: to one member", true],
  ["drop requests: to one member", true],
  ["black hole: to all members", false],
  ["cut: to all members", false],
] as const) {
  test(`watches, mirrors, locks, elections, reads and writes recover: ${name}`, async () => {
    await OUTAGES.find((outage) => outage.name === name)!.inject(fixture);
    // If another member is reachable, everything must recover during the fault. Otherwise there is
    // nothing to wait for, and the outage lasts longer than the client's liveness timeouts.
    if (isPartial) await fixture.untilAllProgress();
    else await sleep(3_000);
    fixture.heal();
    await fixture.untilAllProgress();
    assert.deepEqual(
      fixture.workloads.filter(({ stopReason }) => stopReason !== undefined),
      [],
    );
  });
}
