// The watch guarantees, as checks of one watcher's responses against the true history. Nine come
// from etcd's API guarantees and robustness tests. The other two, which clients also rely on, are
// that responses follow the protocol and that no trailing events are missing.

import type { KeyValue } from "../../../src/wire/generated/messages/kv.ts";
import { EventType } from "../../../src/wire/generated/messages/kv.ts";
import type {
  WatchCreateRequest,
  WatchResponse,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import { type KnownChanges, nameOf, passesFilters, rangeMatcher, text } from "./known-changes.ts";

export interface Received {
  readonly response: WatchResponse;
  /** The store's compact revision when the response arrived. */
  readonly compactRevision: number;
  /** The revision that clients or etcd had compacted by then. */
  readonly floorRevision: number;
}

/** One watcher, from its request to its end. */
export interface WatchRecord {
  readonly request: WatchCreateRequest;
  /** In the order of arrival, including progress notifications for the whole stream (id -1). */
  readonly received: Received[];
  /** The store's revision when the request was sent. */
  readonly revisionAtCreate: number;
  /** The revision below which watches failed at that time, whether or not their range was quiet. */
  readonly floorRevisionAtCreate: number;
  /** The watcher had enough time to receive all events up to this revision. 0 skips that check. */
  completeThrough: number;
}

/** A record, with derived values that several checks need. */
interface Case {
  readonly record: WatchRecord;
  /** The received events. An incomplete series of fragments is omitted, because clients drop it. */
  readonly events: readonly Event[];
  /** The first revision that the watcher asks for. */
  readonly start: number;
  readonly known: KnownChanges;
}

type Check = (watch: Case) => string | undefined;

interface Event {
  readonly revision: number;
  readonly key: string;
  readonly isDelete: boolean;
  readonly kv: KeyValue;
  readonly prevKv: KeyValue | undefined;
  /** The index of its response. */
  readonly responseIndex: number;
}

function eventsOf(record: WatchRecord): Event[] {
  const last = record.received.findLastIndex(({ response }) => !response.fragment);
  return record.received.slice(0, last + 1).flatMap(({ response }, at) =>
    response.events.map(({ type, kv, prevKv }) => {
      if (kv === undefined) throw new Error("an event without a KeyValue");
      const isDelete = type === EventType.DELETE;
      return {
        revision: kv.modRevision,
        key: text(kv.key),
        isDelete,
        kv,
        prevKv,
        responseIndex: at,
      };
    }),
  );
}

function startOf({ request, revisionAtCreate }: WatchRecord): number {
  return request.startRevision === 0 ? revisionAtCreate + 1 : request.startRevision;
}

const ordered: Check = ({ events }) => {
  const at = events.findIndex((event, i) => i > 0 && event.revision < events[i - 1]!.revision);
  return at < 0 ? undefined : `revision ${events[at]!.revision} is out of order`;
};

const unique: Check = ({ events }) => {
  const seen = new Set<string>();
  for (const { revision, key, isDelete } of events) {
    const name = `${nameOf(revision, key)}${isDelete ? "-" : "+"}`;
    if (seen.has(name)) return `${name} was delivered twice`;
    seen.add(name);
  }
  return undefined;
};

/** All events of a revision arrive in one response, or in consecutive fragments. */
const atomic: Check = ({ record, events }) => {
  for (let i = 1; i < events.length; i++) {
    const [before, event] = [events[i - 1]!, events[i]!];
    if (before.responseIndex === event.responseIndex || before.revision !== event.revision)
      continue;
    const between = record.received.slice(before.responseIndex, event.responseIndex);
    if (!between.every(({ response }) => response.fragment && record.request.fragment)) {
      return `revision ${event.revision} is split`;
    }
  }
  return undefined;
};

/** No event is missing between the first and the last, and each event matches the stored change. */
const reliable: Check = ({ record, events, known }) => {
  if (events.length === 0) return undefined;
  const [first, last] = [events[0]!.revision, events.at(-1)!.revision];
  const expected = known.wantedBy(record.request, first, last);
  for (let i = 0; i < Math.max(events.length, expected.length); i++) {
    const [event, change] = [events[i], expected[i]];
    const got = event === undefined ? "nothing" : nameOf(event.revision, event.key);
    const wanted = change === undefined ? "nothing" : nameOf(change.revision, change.key);
    if (got !== wanted) return `${got} instead of ${wanted}`;
    const isSame =
      event!.isDelete === (change!.kv === undefined) &&
      (event!.isDelete ? isTombstone(event!.kv) : isEqual(event!.kv, change!.kv));
    if (!isSame) return `${got} differs from the stored change`;
  }
  return undefined;
};

/** The first event received is the first matching event at or after the start revision. */
const resumable: Check = ({ record, events, start, known }) => {
  const first = events[0];
  if (first === undefined) return undefined;
  if (first.revision < start) return `${nameOf(first.revision, first.key)} is before ${start}`;
  const missed = known.wantedBy(record.request, start, first.revision - 1)[0];
  return missed === undefined ? undefined : `${nameOf(missed.revision, missed.key)} is missing`;
};

/**
 * A client can resume after the revision in any header: all events up to it have been sent, and no
 * later ones. etcd promises that only for progress notifications.
 */
const bookmarkable: Check = ({ record, events, start, known }) => {
  let sent = 0;
  for (const [at, { response }] of record.received.entries()) {
    while (sent < events.length && events[sent]!.responseIndex <= at) sent++;
    if (response.created || response.canceled || response.fragment) continue;
    const { revision } = response.header!;
    const last = response.events.at(-1)?.kv?.modRevision;
    if (last !== undefined && revision < last) return `header ${revision} is behind event ${last}`;
    const due = known.countWantedBy(record.request, start, revision);
    if (sent < due) return `${revision} is promised after ${sent} of ${due} events`;
    const isProgress = last === undefined;
    if (isProgress && revision < start - 1) return `progress ${revision} before the start`;
    if (isProgress && sent > due) return `progress ${revision} arrived after later events`;
  }
  return undefined;
};

/**
 * As in etcd, a client's compaction can take an event's previous value. An automatic one cannot.
 */
const prevKvCorrect: Check = ({ record, events, known }) => {
  for (const { revision, key, prevKv, responseIndex } of events) {
    const name = nameOf(revision, key);
    const wanted = record.request.prevKv ? known.find(name)?.previous : undefined;
    if (prevKv === undefined) {
      const isCompacted = revision - 1 < record.received[responseIndex]!.floorRevision;
      if (wanted !== undefined && !isCompacted) return `${name} lacks its previous value`;
    } else if (wanted === undefined || !isEqual(prevKv, wanted)) {
      return `${name} has a wrong previous value`;
    }
  }
  return undefined;
};

const filterCorrect: Check = ({ record: { request }, events }) => {
  const isInRange = rangeMatcher(request);
  const wrong = events.find(
    ({ key, isDelete }) => !isInRange(key) || !passesFilters(request, isDelete),
  );
  return wrong && `${nameOf(wrong.revision, wrong.key)} does not match the range or filters`;
};

/** A watcher is notified of a compaction if it needs compacted revisions, and only then. */
const compactionReported: Check = ({ record, events, start }) => {
  const last = events.at(-1)?.revision ?? start - 1;
  const end = record.received.at(-1);
  const isNotified = end !== undefined && end.response.compactRevision > 0;
  if (isNotified) {
    const { canceled, compactRevision } = end.response;
    if (!canceled) return "compacted but not canceled";
    // After an automatic compaction, the first complete events are those of the next revision.
    const needsPrevious = record.request.prevKv && end.floorRevision < end.compactRevision;
    const firstComplete = end.compactRevision + (needsPrevious ? 1 : 0);
    if (compactRevision > firstComplete) return `${compactRevision} is not compacted`;
    if (start >= compactRevision)
      return `canceled at ${compactRevision} although it started at ${start}`;
    return last >= compactRevision ? `canceled at ${compactRevision} after ${last}` : undefined;
  }
  const startsCompacted = record.request.startRevision > 0 && start < record.floorRevisionAtCreate;
  if (!startsCompacted) return undefined;
  if (last >= start) return `got ${last} although ${start} was compacted`;
  return record.completeThrough > 0
    ? `was not canceled although ${start} was compacted`
    : undefined;
};

/** `created` comes first and only once, the ID is as requested, and nothing follows `canceled`. */
const protocol: Check = ({ record: { received, request } }) => {
  for (const [at, { response }] of received.entries()) {
    if (response.created !== (at === 0)) return `response ${at} has created=${response.created}`;
    if (response.canceled && at < received.length - 1) return "got a response after cancellation";
    const isOwn = request.watchId === 0n || response.watchId === request.watchId;
    if (!isOwn && response.watchId !== -1n) return `the id is ${response.watchId}`;
  }
  return undefined;
};

/** No event is missing at the end. */
const complete: Check = ({ record, events, start, known }) => {
  if (record.received.at(-1)?.response.canceled === true) return undefined;
  const { request, completeThrough } = record;
  const due = known.countWantedBy(request, Math.max(start, 0), completeThrough);
  const sent = events.length;
  return sent < due ? `${due - sent} events were never delivered` : undefined;
};

const guarantees: Readonly<Record<string, Check>> = {
  ordered,
  unique,
  atomic,
  reliable,
  resumable,
  bookmarkable,
  prevKvCorrect,
  filterCorrect,
  compactionReported,
  protocol,
  complete,
};

/** Runs all checks. @throws Error naming the broken guarantee */
export function checkGuarantees(record: WatchRecord, known: KnownChanges): void {
  const watch: Case = { record, events: eventsOf(record), start: startOf(record), known };
  for (const [name, check] of Object.entries(guarantees)) {
    const violation = check(watch);
    if (violation !== undefined) throw new Error(`${name}: ${violation} (${describe(record)})`);
  }
}

function describe({ request, received }: WatchRecord): string {
  const { key, rangeEnd, startRevision, filters, prevKv, fragment } = request;
  const range = `[${text(key)}, ${text(rangeEnd)})`;
  const flags = `filters ${filters} prevKv ${prevKv} fragment ${fragment}`;
  return `watch ${range} from ${startRevision}, ${flags}, ${received.length} responses`;
}

function isTombstone(kv: KeyValue): boolean {
  return kv.createRevision === 0 && kv.version === 0 && kv.value.length === 0 && kv.lease === 0n;
}

function isEqual(left: KeyValue, wanted: KeyValue | undefined): boolean {
  return (
    wanted !== undefined &&
    left.createRevision === wanted.createRevision &&
    left.modRevision === wanted.modRevision &&
    left.version === wanted.version &&
    left.lease === wanted.lease &&
    text(left.key) === text(wanted.key) &&
    text(left.value) === text(wanted.value)
  );
}
