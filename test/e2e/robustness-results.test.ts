import assert from "node:assert/strict";
import { test } from "node:test";
import { failsOnlyOnBootstrapEncoding } from "./robustness-results.ts";

/** The start of the mismatch, as etcd's tests log it. Go's `cmp` indents with no-break spaces. */
const TIE = [
  "    main_test.go:113: mismatching entries on raft index 1, diff: \u00a0 (*raftpb.Entry)(",
  '        \u00a0 \t"@type": s"raftpb.Entry",',
  '        \u00a0 \t"Data": bytes.Join({',
  '        -\u00a0\t\t"\\b\\x00",',
  "",
].join("\n");

const FAILED = `--- FAIL: TestRobustnessExploratory (64.00s)
    --- FAIL: TestRobustnessExploratory/Kubernetes/ClusterOfSize3 (16.17s)
        --- FAIL: TestRobustnessExploratory/Kubernetes/ClusterOfSize3/MemberReplace (13.46s)
`;

test("a tie on the encoding of entry 1 after MemberReplace is ignored", () => {
  assert.equal(failsOnlyOnBootstrapEncoding(TIE + FAILED), true);
});

const REAL_FAILURES = {
  "a failure without any output": "",
  "a failure without a reason": FAILED,
  "a mismatch in another entry": TIE.replace("index 1,", "index 12,") + FAILED,
  "a mismatch in other bytes": TIE.replace("x00", "x01") + FAILED,
  "a mismatch after another fault": TIE + FAILED.replace("MemberReplace", "Kill"),
  "a second reason": `${TIE}    main_test.go:120: linearization: Illegal\n${FAILED}`,
  "a second failed test": `${TIE}${FAILED}--- FAIL: TestRobustnessRegression (9.00s)\n`,
  "a panic": `${TIE}${FAILED}panic: runtime error\n`,
};

for (const [name, log] of Object.entries(REAL_FAILURES)) {
  test(`${name} is not ignored`, () => assert.equal(failsOnlyOnBootstrapEncoding(log), false));
}
