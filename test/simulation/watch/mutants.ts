// Mutation testing for the watch simulation. Each mutant injects a bug by replacing a method for
// one run. An undetected mutant reveals a gap in the workload or in the checks.

import { Mvcc } from "../../../src/state/mvcc/mvcc.ts";
import { CatchUp } from "../../../src/state/watch/catch-up.ts";
import { EventBatch } from "../../../src/state/watch/event-batch.ts";
import { EventSender } from "../../../src/state/watch/event-sender.ts";
import { FanOut } from "../../../src/state/watch/fan-out.ts";
import { PreviousRecordCache } from "../../../src/state/watch/previous-record-cache.ts";
import { SyncedWatchers } from "../../../src/state/watch/synced-watchers.ts";
import { WatchableStore } from "../../../src/state/watch/watchable-store.ts";
import { WatchFlag } from "../../../src/state/watch/watcher.ts";
import { WatcherGroup, WatcherIndex } from "../../../src/state/watch/watcher-index.ts";
import { Backend } from "../../../src/storage/backend.ts";
import { replace } from "../mutants/replace.ts";
import type { WatchSimulation } from "./simulation.ts";

interface Mutant {
  readonly name: string;
  /** Plants the bug. Returns a function that removes it. */
  readonly plant: (run: WatchSimulation) => () => void;
}

const store = WatchableStore.prototype;
const synced = SyncedWatchers.prototype;
const group = WatcherGroup.prototype;

export const mutants: readonly Mutant[] = [
  {
    name: "an event is lost when a slow watcher begins to lag",
    plant: (run) =>
      replace(synced, "admit", (admit) => {
        return function (this: SyncedWatchers, watcher, revision) {
          return admit.call(this, watcher, Math.min(revision + 1, run.member.status.revision));
        };
      }),
  },
  {
    name: "an event is sent again when a slow watcher begins to lag",
    plant: () =>
      replace(synced, "admit", (admit) => {
        return function (this: SyncedWatchers, watcher, revision) {
          return admit.call(this, watcher, revision - 1);
        };
      }),
  },
  {
    name: "a deletion at the compact revision is lost",
    plant: (run) =>
      replace(FanOut.prototype, "offer", (offer) => {
        return function (this: FanOut, revision, key, tombstone, ...rest) {
          if (tombstone && revision === run.member.mvcc.compactRevision) return false;
          return offer.call(this, revision, key, tombstone, ...rest);
        };
      }),
  },
  {
    name: "a new watcher gets pending events from before its creation",
    plant: () =>
      replace(store, "create", (create) => {
        return function (this: WatchableStore, stream, options) {
          const restore = replace<WatchableStore, "flush">(this, "flush", () => () => {});
          const watcher = create.call(this, stream, options);
          restore();
          return watcher;
        };
      }),
  },
  {
    name: "progress is reported before the events are sent",
    plant: () => replace(store, "isUpToDate", () => () => true),
  },
  {
    name: "progress has the current revision during a delivery",
    plant: (run) => {
      const original = Object.getOwnPropertyDescriptor(store, "sentRevision")!;
      const get = (): number => run.member.status.revision;
      Object.defineProperty(store, "sentRevision", { ...original, get });
      return () => Object.defineProperty(store, "sentRevision", original);
    },
  },
  {
    name: "a watcher that is created during a delivery gets the queued events",
    plant: () =>
      replace(synced, "add", (add) => {
        return function (this: SyncedWatchers, watcher, nextRevision) {
          add.call(this, watcher, Math.min(nextRevision, this.sentRevision + 1));
        };
      }),
  },
  {
    name: "removing a watcher during a delivery corrupts the set of unserved watchers",
    plant: () =>
      replace(WatcherIndex.prototype, "remove", (remove) => {
        return function (this: WatcherIndex, watcher) {
          const { group } = watcher;
          const unserved = group!.unservedCount;
          group!.unservedCount = 0;
          remove.call(this, watcher);
          group!.unservedCount = Math.min(unserved, group!.watchers.length);
        };
      }),
  },
  {
    name: "a watcher of a future revision gets earlier events",
    plant: () =>
      replace(store, "create", (create) => {
        return function (this: WatchableStore, stream, options) {
          const isFuture = options.startRevision > this.revision + 1;
          const startRevision = isFuture ? 0 : options.startRevision;
          return create.call(this, stream, { ...options, startRevision });
        };
      }),
  },
  {
    name: "a new watcher gets events of the current batch",
    plant() {
      let isCreating = false;
      const restoreFlush = replace(store, "flush", (flush) => {
        return function (this: WatchableStore) {
          if (!isCreating) flush.call(this);
        };
      });
      const restoreCreate = replace(store, "create", (create) => {
        return function (this: WatchableStore, stream, options) {
          isCreating = true;
          const watcher = create.call(this, stream, options);
          isCreating = false;
          return watcher;
        };
      });
      return () => {
        restoreCreate();
        restoreFlush();
      };
    },
  },
  {
    name: "the previous value is the current one",
    plant: () =>
      replace(Mvcc.prototype, "findRecordOf", (find) => {
        return function (this: Mvcc, slot, revision) {
          return find.call(this, slot, revision + 1);
        };
      }),
  },
  {
    name: "the previous value is outdated, because records were skipped",
    plant: () => replace(PreviousRecordCache.prototype, "continueAt", () => () => {}),
  },
  {
    name: "an event is sent although an automatic compaction has removed its previous value",
    plant: () =>
      replace(EventBatch.prototype, "encode", (encode) => {
        return function (this: EventBatch, at, withPrevious) {
          const sizeBytes = encode.call(this, at, withPrevious);
          this.incompleteRevision = 0;
          return sizeBytes;
        };
      }),
  },
  {
    name: "filters are ignored",
    plant: () =>
      replace(group, "wants", () => {
        return function (this: WatcherGroup, revision) {
          return revision >= this.startRevision;
        };
      }),
  },
  {
    name: "watchers that share a slice get events before their start",
    plant: () =>
      replace(group, "wants", () => {
        return function (this: WatcherGroup, _revision, tombstone) {
          return (this.flags & (tombstone ? WatchFlag.NoDelete : WatchFlag.NoPut)) === 0;
        };
      }),
  },
  {
    name: "watchers of compacted revisions are not canceled",
    plant: () =>
      replace(store, "openStream", (open) => {
        return function (this: WatchableStore, sink) {
          return open.call(this, sink, () => {});
        };
      }),
  },
  {
    name: "headers are behind their events",
    plant: () =>
      replace(EventSender.prototype, "prepare", (prepare) => {
        return function (
          this: EventSender,
          batch,
          column,
          eventIndexes,
          from,
          to,
          header,
          isShared,
        ) {
          prepare.call(this, batch, column, eventIndexes, from, to, header - 1, isShared);
        };
      }),
  },
  {
    name: "a slice ends in the middle of a revision",
    plant() {
      let isSlice = false;
      const restoreStep = replace(CatchUp.prototype, "step", (step) => {
        return function (this: CatchUp) {
          isSlice = true;
          step.call(this);
          isSlice = false;
        };
      });
      const restoreScan = replace(Backend.prototype, "scanRecords", (scan) => {
        return function (this: Backend, fromMain, fromSub, visit) {
          const isCut = isSlice;
          scan.call(this, fromMain, fromSub, (main, sub, ...rest) => {
            return !(isCut && sub === 2) && visit(main, sub, ...rest);
          });
        };
      });
      return () => {
        restoreScan();
        restoreStep();
      };
    },
  },
];
