// Stores the event log (event-log.ts) in `member/quorate-events`, so that it survives a restart.
//
// The events cannot be in the database, because they differ between members and must survive its
// replacement by a repair. The file is an array of fixed-size slots with one event each:
//
//   CRC-32C (4 bytes) | length (2 bytes) | serial number (6 bytes) | ClusterEvent | padding
//
// A new event overwrites the slot of the event that it evicts. The file therefore has a bounded
// size and never needs to be renamed or reopened, which would block the event loop on a hung disk.
// Writes are not synced, so that they do not compete with the WAL. A power failure can lose the
// newest events, and a torn write affects only its own slot. No error in this file stops the
// member.

import { assert } from "../../base/assert.ts";
import { crc32c } from "../../base/crc32c.ts";
import type { Logger } from "../../base/log.ts";
import type { Disk, File } from "../../io/io.ts";
import { type SupervisorDeps, supervise } from "../../io/supervise.ts";
import { Condition, finish, fromSync, type Task } from "../../io/task.ts";
import {
  type ClusterEvent,
  decodeClusterEvent,
  encodeClusterEvent,
} from "../../wire/generated/messages/quorate.ts";

/** @fixed Part of the file format. */
const SLOT_BYTES = 1024;
const LENGTH_OFFSET = 4;
const SERIAL_OFFSET = 6;
const SERIAL_BYTES = 6;
const EVENT_OFFSET: number = SERIAL_OFFSET + SERIAL_BYTES;
/** Leaves room in a slot for the header and the event's other fields. */
export const MAX_TEXT_BYTES = 900;
/**
 * Limits what startup reads.
 * @fixed it must cover the 650 slots that the event log can use
 */
const MAX_SLOTS = 1024;

export interface StoredEvent {
  readonly slot: number;
  /** Orders the events, which their times cannot do, because the wall clock may step back. */
  readonly serial: number;
  readonly event: ClusterEvent;
}

export class EventFile {
  readonly #disk: Disk;
  readonly #log: Logger;
  readonly #path: string;
  /** By slot, which bounds the queue while the disk hangs. */
  readonly #unwritten = new Map<number, StoredEvent>();
  readonly #queued = new Condition();

  constructor(disk: Disk, log: Logger, memberDirectory: string) {
    this.#disk = disk;
    this.#log = log;
    this.#path = `${memberDirectory}/quorate-events`;
  }

  /** Returns the intact events, oldest first. Blocks on the disk, so it is only for startup. */
  load(): StoredEvent[] {
    if (!this.#disk.exists(this.#path)) return [];
    try {
      const content = this.#read();
      return Array.from({ length: content.length / SLOT_BYTES }, (_, slot) => slot)
        .flatMap((slot) => decodeSlot(content, slot) ?? [])
        .sort((a, b) => a.serial - b.serial);
    } catch (error) {
      this.#log.warn("failed to read the event log", { path: this.#path, error });
      return [];
    }
  }

  /** Queues an event for `run`. */
  save(stored: StoredEvent): void {
    this.#unwritten.set(stored.slot, stored);
    this.#queued.notify();
  }

  /** Writes the events that `run` had not reached when it was canceled. Blocks on the disk. */
  flush(): void {
    for (const stored of this.#unwritten.values()) this.saveBlocking(stored);
  }

  /** Writes an event before the process exits. Returns false if that fails. */
  saveBlocking(stored: StoredEvent): boolean {
    try {
      const file = this.#disk.open(this.#path, { mode: "write" });
      try {
        file.writeBlocking(encodeSlot(stored), stored.slot * SLOT_BYTES);
      } finally {
        file.close();
      }
      return true;
    } catch {
      return false;
    }
  }

  /**
   * Writes the queued events until it is canceled. Spawn it at startup, because it opens the file.
   */
  *run(deps: SupervisorDeps): Task {
    const work = { name: "event log" };
    const open = (): File =>
      this.#disk.open(this.#path, { mode: this.#disk.exists(this.#path) ? "write" : "create" });
    const file = yield* supervise(deps, work, () => fromSync(open));
    try {
      for (;;) {
        yield* this.#queued.until(() => this.#unwritten.size > 0);
        for (const [slot, stored] of this.#unwritten) {
          this.#unwritten.delete(slot);
          const bytes = encodeSlot(stored);
          yield* supervise(deps, work, () =>
            finish((done) => file.write(bytes, slot * SLOT_BYTES, done)),
          );
        }
      }
    } finally {
      file.close();
    }
  }

  #read(): Buffer {
    const file = this.#disk.open(this.#path, { mode: "read" });
    try {
      const slotCount = Math.min(MAX_SLOTS, Math.floor(file.sizeBytes() / SLOT_BYTES));
      const content = Buffer.alloc(slotCount * SLOT_BYTES);
      file.read(content, 0);
      return content;
    } finally {
      file.close();
    }
  }
}

function encodeSlot({ serial, event }: StoredEvent): Uint8Array {
  const encoded = encodeClusterEvent(event);
  assert(EVENT_OFFSET + encoded.length <= SLOT_BYTES, "an event exceeds its slot", encoded.length);
  const bytes = Buffer.alloc(SLOT_BYTES);
  bytes.writeUInt16BE(encoded.length, LENGTH_OFFSET);
  bytes.writeUIntBE(serial, SERIAL_OFFSET, SERIAL_BYTES);
  bytes.set(encoded, EVENT_OFFSET);
  bytes.writeUInt32BE(crc32c(bytes, LENGTH_OFFSET));
  return bytes;
}

/** Returns undefined if the slot is unused or corrupted. */
function decodeSlot(content: Buffer, slot: number): StoredEvent | undefined {
  const bytes = content.subarray(slot * SLOT_BYTES, (slot + 1) * SLOT_BYTES);
  if (bytes.readUInt32BE() !== crc32c(bytes, LENGTH_OFFSET)) return undefined;
  const encoded = bytes.subarray(EVENT_OFFSET, EVENT_OFFSET + bytes.readUInt16BE(LENGTH_OFFSET));
  const serial = bytes.readUIntBE(SERIAL_OFFSET, SERIAL_BYTES);
  return { slot, serial, event: decodeClusterEvent(encoded) };
}
