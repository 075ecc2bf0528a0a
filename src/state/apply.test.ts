import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../test/model/applied-state.ts";
import { InvariantError } from "../base/assert.ts";
import { Errors } from "../wire/errors.ts";
import { encodeRangeRequest } from "../wire/generated/messages/rpc-kv.ts";
import { AlarmAction, AlarmType } from "../wire/generated/messages/rpc-maintenance.ts";
import { encodeRequestOp } from "../wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../wire/internal-raft-request.ts";
import { HANDLERS } from "./apply.ts";
import type { ApplyOutcome } from "./outcome.ts";

const corrupt = { action: AlarmAction.ACTIVATE, memberID: 5n, alarm: AlarmType.CORRUPT };
const noSpace = { action: AlarmAction.ACTIVATE, memberID: 5n, alarm: AlarmType.NOSPACE };

test("every entry advances the applied index, even if its request fails", () => {
  const s = new AppliedState();
  s.applyEntry(1, 3, new Uint8Array(0));
  assert.equal(s.store.term, 3);
  assert.equal(s.put("a", "1", { lease: 9n }).error, Errors.LeaseNotFound);
  assert.equal(s.state.appliedIndex, 2);
  assert.equal(s.state.mvcc.currentRevision, 1);
  assert.equal(s.put("a", "1").revision, 2);
  assert.equal(s.state.appliedIndex, 3);
});

test("an entry that was applied before the restart is skipped as a replay", () => {
  const s = new AppliedState();
  s.put("a", "1");
  const outcome = s.applyEntry(1, 1, bytes("not even read"));
  assert.equal(outcome.isReplay, true);
  assert.equal(s.state.mvcc.currentRevision, 2);
});

test("an entry that no member can parse is skipped", () => {
  const s = new AppliedState();
  assert.throws(() => s.applyEntry(2, 1, new Uint8Array(0)), InvariantError);
  const outcome = s.applyEntry(1, 1, bytes("\x22\x7f"));
  assert.match(`${outcome.skipReason}`, /malformed request/);
  assert.equal(s.state.appliedIndex, 1);
  s.put("a", "1");
  for (const field of Object.values(RequestField)) {
    if (!HANDLERS.has(field) || HANDLERS.get(field)!.isReadOnly) continue;
    // A field that is longer than the request.
    assertUnchanged(s, () => s.apply(field, bytes("\x0a\x7f")));
  }
  // The operations before the bad one in the transaction must not be applied either.
  const put = encodeRequestOp({ requestPut: { key: bytes("a"), value: bytes("2") } });
  const wrong = bytes("\x1a\x02\x0a\x7f");
  const txn = Uint8Array.of(0x12, put.length, ...put, 0x12, wrong.length, ...wrong);
  assertUnchanged(s, () => s.apply(RequestField.Txn, txn));
  assert.equal(s.put("a", "3").error, null);
});

function assertUnchanged(s: AppliedState, apply: () => ApplyOutcome): void {
  const { revision } = s.put("a", "1");
  const { appliedIndex } = s.state;
  const outcome = apply();
  if (outcome.field === RequestField.Txn || outcome.field === RequestField.Put) {
    assert.notEqual(outcome.skipReason, null);
  }
  assert.equal(s.state.mvcc.currentRevision, revision);
  assert.equal(s.value("a"), "1");
  assert.equal(s.state.appliedIndex, appliedIndex + 1);
}

test("an unknown request type stops the member before the entry is applied", () => {
  const s = new AppliedState();
  const unknown = { name: "UnsupportedEntry", message: /entry 1 .* unknown type 5000.*stopping/ };
  assert.throws(() => s.apply(5000, new Uint8Array(0)), unknown);
  assert.throws(() => s.apply(RequestField.V2, new Uint8Array(0)), /unknown type 2/);
  assert.equal(s.state.appliedIndex, 0);
});

/** Encodes a v2 store entry as etcd 3.5 does. Each argument must be shorter than 128 bytes. */
function legacyRequest(method: string, path: string): Uint8Array {
  const [m, p] = [method, path].map((text) => `${String.fromCharCode(text.length)}${text}`);
  return bytes(`\x08\x07\x12${m}\x1a${p}\x22\x02{}\x28\x00\x32\x00`);
}

test("requests that etcd 3.5 wrote for its v2 store are ignored", () => {
  const s = new AppliedState();
  const known = [
    legacyRequest("PUT", "/0/members/8e9e05c52164694d/attributes"),
    legacyRequest("PUT", "/0/version"),
    // Application keys are detected at startup instead, where the operator can decide.
    ...["PUT", "POST", "DELETE", "QGET"].map((method) => legacyRequest(method, "/1/my/key")),
    legacyRequest("SYNC", ""),
  ];
  for (const [at, entry] of known.entries()) {
    const outcome = s.applyEntry(at + 1, 1, entry);
    assert.deepEqual([outcome.error, outcome.skipReason], [null, null]);
  }
  const unknown = legacyRequest("PATCH", "/1/my/key");
  assert.throws(() => s.applyEntry(known.length + 1, 1, unknown), { name: "UnsupportedEntry" });
  assert.equal(s.state.appliedIndex, known.length);
  assert.equal(s.put("a", "1").revision, 2);
});

test("reads in the log are skipped without a local waiter, but a txn is still validated", () => {
  const awaited = new AppliedState();
  const other = new AppliedState({ isAwaited: () => false });
  const everything = { key: bytes(""), rangeEnd: bytes("\0") };
  for (const s of [awaited, other]) {
    s.put("a", "1");
    assert.equal(s.put("a", "2", { prevKv: true }).previous !== null, s === awaited);
    const read = s.apply(RequestField.Range, encodeRangeRequest(everything));
    assert.equal(read.range?.kvs.count ?? 0, s === awaited ? 1 : 0);
    const txn = s.txn({ success: [{ requestRange: everything }] });
    assert.equal(txn.txn!.ops[0]!.read !== null, s === awaited);
    const future = { requestRange: { ...everything, revision: 100 } };
    const rejected = s.txn({ success: [{ requestPut: { key: bytes("b") } }, future] });
    assert.equal(rejected.error, Errors.FutureRev);
    assert.equal(s.state.mvcc.currentRevision, 3);
  }
});

test("a write that exceeds the quota succeeds, and asks for the NOSPACE alarm", () => {
  const s = new AppliedState({ quotaBytes: 600 });
  assert.equal(s.put("a", "1").error, null);
  const outcome = s.put("b", "x".repeat(400));
  assert.equal(outcome.error, null);
  assert.equal(outcome.shouldRaiseNoSpace, true);
  assert.equal(s.value("b"), "x".repeat(400));
  assert.equal(s.grant(1n).shouldRaiseNoSpace, false);
  assert.equal(s.delete("b").error, null);
  s.store.sizeBytes = 600;
  assert.equal(s.grant(2n).shouldRaiseNoSpace, true);
  assert.notEqual(s.state.leases.find(2n), undefined);
  assert.equal(s.delete("a").shouldRaiseNoSpace, false);
  const deletion = { requestDeleteRange: { key: bytes("a") } };
  assert.equal(s.txn({ failure: [deletion] }).shouldRaiseNoSpace, false);
  const put = { requestPut: { key: bytes("c") } };
  assert.equal(s.txn({ failure: [{ requestTxn: { failure: [put] } }] }).shouldRaiseNoSpace, true);
  // A request that fails for another reason gets that error.
  assert.equal(s.put("c", "", { lease: 77n }).error, Errors.LeaseNotFound);
});

test("under the NOSPACE alarm, requests that need space are rejected", () => {
  const s = new AppliedState({ quotaBytes: 100 });
  s.put("a", "1");
  s.alarm(noSpace);
  const outcome = s.put("b", "");
  assert.equal(outcome.error, Errors.NoSpace);
  assert.equal(outcome.shouldRaiseNoSpace, false);
  assert.equal(s.value("b"), undefined);
  assert.equal(s.grant(1n).error, Errors.NoSpace);
  assert.equal(s.state.leases.find(1n), undefined);
  const put = { requestPut: { key: bytes("c") } };
  assert.equal(s.txn({ success: [put] }).error, Errors.NoSpace);
  assert.equal(s.txn({ failure: [put] }).error, Errors.NoSpace);
  assert.equal(s.value("c"), undefined);
  const range = { requestRange: { key: bytes("a") } };
  assert.equal(s.txn({ success: [range] }).error, null);
  assert.equal(s.compact(2).error, null);
  assert.equal(s.delete("a").deleted, 1);
  s.alarm({ ...noSpace, action: AlarmAction.DEACTIVATE });
  assert.equal(s.txn({ success: [put] }).shouldRaiseNoSpace, true);
  assert.equal(s.value("c"), "");
});

test("under the CORRUPT alarm, KV and lease requests are rejected", () => {
  const s = new AppliedState();
  s.put("a", "1");
  s.grant(1n);
  s.alarm(noSpace);
  s.alarm(corrupt);
  const read = s.apply(RequestField.Range, encodeRangeRequest({ key: bytes("a") }));
  for (const outcome of [
    s.put("b"),
    s.delete("a"),
    s.txn({ success: [] }),
    s.compact(1),
    s.grant(2n),
    s.revoke(1n),
    read,
  ]) {
    assert.equal(outcome.error, Errors.Corrupt);
  }
  assert.equal(s.value("a"), "1");
  assert.equal(s.apply(RequestField.LeaseCheckpoint, new Uint8Array(0)).error, null);
  assert.equal(s.alarm({ ...corrupt, action: AlarmAction.DEACTIVATE }).alarms.length, 1);
  assert.equal(s.delete("a").error, null);
});

test("a large entry is applied in steps that each change a limited number of keys", () => {
  const s = new AppliedState();
  const count = 5000;
  s.grant(1n);
  let records = 0;
  let mostChanged = 0;
  s.onStep = () => {
    mostChanged = Math.max(mostChanged, s.store.recordCount - records);
    records = s.store.recordCount;
  };
  const success = Array.from({ length: count }, (_, at) => ({
    requestPut: { key: bytes(`key ${at}`), lease: 1n },
  }));
  assert.equal(s.txn({ success }).error, null);
  assert.equal(s.delete("", "\0").deleted, count);
  assert.equal(s.txn({ success: [{ requestTxn: { success } }] }).error, null);
  assert.equal(s.revoke(1n).error, null);
  assert.equal(records, 4 * count);
  assert.equal(s.state.mvcc.currentRevision, 5);
  assert.ok(mostChanged <= 64, `${mostChanged}`);
});

test("a committed transaction is applied even if it exceeds the API's operation limit", () => {
  const s = new AppliedState();
  const put = { requestPut: { key: bytes("a"), value: bytes("1") } };
  const get = { requestRange: { key: bytes("a") } };
  const nested = { requestTxn: { success: Array.from({ length: 300 }, () => get) } };
  const success = [put, ...Array.from({ length: 100 }, () => nested)];
  const outcome = s.txn({ success });
  assert.deepEqual([outcome.error, outcome.skipReason], [null, null]);
  assert.equal(outcome.txn!.ops.length, 1 + 100 * 301);
  s.alarm(noSpace);
  assert.equal(s.txn({ success }).error, Errors.NoSpace);
});

test("a compaction's outcome includes the job that a physical compaction waits for", () => {
  const s = new AppliedState();
  for (const value of ["1", "2", "3"]) s.put("a", value);
  const first = s.compact(3);
  assert.equal(first.error, null);
  assert.equal(first.revision, 4);
  const again = s.compact(3);
  assert.equal(again.error, Errors.Compacted);
  assert.equal(again.compaction, first.compaction);
  assert.equal(s.compact(5).error, Errors.FutureRev);
  assert.equal(s.compact(5).compaction, null);
  s.finishCompaction();
  assert.equal(s.compact(2).compaction, null);
});

test("changes go to watchers once per revision, before the revision is current", () => {
  const seen: string[] = [];
  const s: AppliedState = new AppliedState({
    onChanges: (changes) => {
      const rows = Array.from({ length: changes.count }, (_, i) => {
        const key = s.state.mvcc.index.keyOf(changes.slots[i]!);
        return `${key}${changes.tombstones[i] ? "-" : "+"}`;
      });
      seen.push(`${s.state.mvcc.currentRevision}>${changes.revision}: ${rows.join(" ")}`);
    },
  });
  s.put("a", "1");
  s.put("b", "1");
  s.txn({
    success: [
      { requestPut: { key: bytes("a") } },
      { requestPut: { key: bytes("c") } },
      { requestDeleteRange: { key: bytes("b") } },
    ],
  });
  s.delete("x", "z");
  s.put("b", "2");
  s.delete("", "\0");
  // The format is "current revision>new revision: changes". "+" is a put, and "-" is a delete.
  assert.deepEqual(seen, ["1>2: a+", "2>3: b+", "3>4: a+ c+ b-", "4>5: b+", "5>6: a- b- c-"]);
});
