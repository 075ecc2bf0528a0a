// Replaces a damaged WAL, which cannot be opened or appended to, with one new segment.
//
// Renaming that segment into place is the commit point. Its sequence number leaves a gap, and
// startup ignores everything before a gap. etcd reads all segments, so the old ones are renamed
// to `.broken`. They replace any earlier such files, which limits the space that copies can take.

import { STEP_US, type Steps } from "../../base/job.ts";
import { type Disk, removeQuietly } from "../../io/io.ts";
import type { HardState } from "../../wire/generated/messages/raft.ts";
import type { WalSnapshot } from "./read-log.ts";
import { RecordEncoder, type WalEntry } from "./record.ts";
import { listSegments, segmentName } from "./segment.ts";

const WRITE_BYTES = 1024 * 1024;

interface NewLog {
  readonly metadata: Uint8Array;
  readonly hardState: HardState;
  readonly snapshot: WalSnapshot;
  /** The consecutive entries after the snapshot. They may be read from the old segments. */
  readonly entries: Iterable<WalEntry>;
}

/** The caller must hold the WAL's lock. @throws an I/O error */
export function* replaceWal(disk: Disk, directory: string, log: NewLog): Steps {
  const old = listSegments(disk, directory);
  const name = segmentName((old.at(-1)?.sequence ?? 0) + 2, log.snapshot.index);
  const temporary = `${directory}/replacement.tmp`;
  try {
    disk.remove(temporary);
    yield* writeSegment(disk, temporary, log);
    disk.rename(temporary, `${directory}/${name}`);
  } finally {
    removeQuietly(disk, temporary);
  }
  disk.syncDirectory(directory);
  for (const earlier of disk.list(directory)) {
    if (earlier.endsWith(".wal.broken")) disk.remove(`${directory}/${earlier}`);
  }
  for (const segment of old) {
    disk.rename(`${directory}/${segment.name}`, `${directory}/${segment.name}.broken`);
  }
  disk.syncDirectory(directory);
}

function* writeSegment(disk: Disk, path: string, log: NewLog): Steps {
  const { metadata, hardState, snapshot, entries } = log;
  const file = disk.open(path, { mode: "create" });
  try {
    const encoder = new RecordEncoder(/* crc */ 0);
    let offset = 0;
    const flush = (): void => {
      file.writeBlocking(encoder.view(), offset);
      offset += encoder.length;
      encoder.reset();
    };
    encoder.addCrc();
    encoder.addMetadata(metadata);
    encoder.addState({ ...hardState, commit: snapshot.index });
    encoder.addSnapshot(snapshot);
    for (const entry of entries) {
      encoder.addEntry(entry);
      if (encoder.length < WRITE_BYTES) continue;
      flush();
      yield STEP_US;
    }
    encoder.addState({ ...hardState, commit: Math.max(hardState.commit, snapshot.index) });
    flush();
    file.syncBlocking();
  } finally {
    file.close();
  }
}
