import assert from "node:assert/strict";
import { test } from "node:test";
import { newHealthReport, newMemberHealth } from "../../../../wire/generated/messages/quorate.ts";
import { newProblem } from "../../../../wire/problem-table.ts";
import { diagnose, type EndpointResult } from "./status-diagnosis.ts";

/** Returns the response of a member of a three-member cluster whose leader is member 1. */
function responseOf(reporterId: bigint, unreachableId: bigint): EndpointResult {
  const members = [1n, 2n, 3n].map((id) => ({
    ...newMemberHealth(),
    id,
    reachable: id !== unreachableId,
  }));
  const report = { ...newHealthReport(), reporterId, leaderId: 1n, members };
  return { endpoint: `m${reporterId}:2379`, report };
}

test("a leader that has not yet noticed its isolation does not overrule its followers", () => {
  const { members } = diagnose([responseOf(1n, 2n), responseOf(2n, 1n), responseOf(3n, 1n)]);
  assert.deepEqual(
    members.map(({ reachable }) => reachable),
    [false, true, true],
  );
});

test("a partial migration from 3.4 hides the outage that it causes, but not a full database", () => {
  const response = responseOf(1n, 2n);
  const codes = ["incompatible-versions", "member-unreachable", "no-space"] as const;
  response.report!.problems = codes.map((code) => newProblem(code, { summary: code, details: [] }));
  assert.deepEqual(
    diagnose([response]).problems.map(({ code }) => code),
    ["incompatible-versions", "no-space"],
  );
});

for (const [code, obstacle] of [
  ["no-quorum", "cannot reach a quorum"],
  ["no-leader", "has no leader"],
  ["writes-not-committing", "cannot commit writes"],
] as const) {
  test(`a partitioned member that reports ${code} ${obstacle}`, () => {
    const [leader, victim] = [responseOf(1n, 2n), responseOf(2n, 1n)];
    const fields = { memberId: 2n, summary: "", details: [] };
    leader.report!.problems = [newProblem("member-unreachable", fields)];
    victim.report!.problems = [newProblem(code, fields)];
    victim.report!.faultTolerance = -1;
    const { problems } = diagnose([leader, victim]);
    const { details } = problems.find((problem) => problem.code === "member-partitioned")!;
    assert.equal(details[1], `2 responds to this client but ${obstacle}.`);
  });
}
