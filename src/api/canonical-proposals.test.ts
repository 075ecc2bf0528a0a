// However a client encodes a write, the log must get the canonical encoding, because etcd members
// may read any other differently. See also test/compat/cluster/encodings.test.ts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../test/simulation/sim-random.ts";
import { startSingleMember } from "../../test/simulation/test-cluster.ts";
import { scaled } from "../../test/support/scale.ts";
import { SEED } from "../../test/support/seed.ts";
import { unusualWrites } from "../../test/support/unusual-encodings.ts";
import { Raft } from "../raft/raft.ts";
import { METHODS } from "../wire/generated/services.ts";
import { Proposal, readProposal } from "../wire/internal-raft-request.ts";
import { CanonicalForm } from "../wire/protobuf/canonical.ts";

const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString("hex");

test("every write is proposed in its canonical encoding", (t) => {
  const server = startSingleMember();
  const { mock } = t.mock.method(Raft.prototype, "propose");
  const random = new SimRandom(SEED);
  const proposal = new Proposal();
  for (let round = 1; round <= scaled(20, 500); round++) {
    for (const { path, canonical, unusual } of unusualWrites(random, round)) {
      mock.resetCalls();
      server.invoke(path, unusual, () => {});
      const [entry] = mock.calls[0]!.arguments;
      readProposal(entry, proposal);
      const proposed = entry.subarray(proposal.start, proposal.end);
      assert.equal(hex(proposed), hex(canonical), `${path} ${hex(unusual)}`);
    }
  }
});

test("a request takes the fast path if and only if it is canonical", () => {
  const random = new SimRandom(SEED);
  for (let round = 1; round <= scaled(100, 5000); round++) {
    for (const { path, canonical, unusual } of unusualWrites(random, round)) {
      const form = CanonicalForm.of(METHODS.get(path)!.request);
      assert.ok(form.matches(canonical, 0, canonical.length), path);
      const isCanonical = hex(unusual) === hex(canonical);
      assert.equal(form.matches(unusual, 0, unusual.length), isCanonical, hex(unusual));
    }
  }
});
