// Downloads segments for a restore, while the members may be merging them (archive-writer.ts). A
// file can therefore disappear after it was listed, but only once its directory has a merged
// segment with the same entries.

import { humanSize } from "../../base/human-size.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import {
  type ArchiveSource,
  listSegments,
  type Segment,
  type SourceError,
} from "./archive-catalog.ts";
import { covers } from "./archive-layout.ts";
import { type ArchivedEntry, decodeSegment, MAX_SEGMENT_FILE_BYTES } from "./segment.ts";

/** The number of segments to download concurrently. Each can have a few megabytes. */
const READ_AHEAD = 8;

/** Yields the entries of each segment in order, or the reason why the segment is unusable. */
export async function* readSegments(
  source: ArchiveSource,
  segments: readonly Segment[],
): AsyncGenerator<{ segment: Segment; entries: ArchivedEntry[] | Error }> {
  const reader = new SegmentReader(source);
  const read = (segment: Segment) => reader.read(segment).catch((error: Error) => error);
  const pending = segments.slice(0, READ_AHEAD).map(read);
  for (const [at, segment] of segments.entries()) {
    const entries = await pending.shift()!;
    if (at + READ_AHEAD < segments.length) pending.push(read(segments[at + READ_AHEAD]!));
    yield { segment, entries };
  }
}

interface Replacement {
  readonly merged: Segment;
  readonly entries: Promise<ArchivedEntry[]>;
}

class SegmentReader {
  readonly #source: ArchiveSource;
  /** The merged segment that was last needed for each member, because it replaces many files. */
  readonly #replacements = new KeyedMap<string, Replacement>();

  constructor(source: ArchiveSource) {
    this.#source = source;
  }

  async read(segment: Segment): Promise<ArchivedEntry[]> {
    // All information about an empty segment is in its name.
    if (segment.fromIndex === segment.toIndex) return [];
    let replacement = this.#knownReplacement(segment);
    try {
      if (replacement === undefined) return await this.#download(segment);
    } catch (error) {
      if ((error as SourceError).isTransient) throw error;
      replacement = await this.#findReplacement(segment);
      if (replacement === undefined) throw error;
    }
    const { fromIndex } = replacement.merged;
    const entries = await replacement.entries;
    return entries.slice(segment.fromIndex - fromIndex, segment.toIndex - fromIndex);
  }

  #knownReplacement(segment: Segment): Replacement | undefined {
    const replacement = this.#replacements.get(segment.memberId);
    return replacement && covers(replacement.merged, segment) ? replacement : undefined;
  }

  /**
   * Finds the merged segment that has replaced an unreadable one. Returns undefined if there is
   * none, or if the original still exists, so that a corrupted file is reported.
   */
  async #findReplacement(segment: Segment): Promise<Replacement | undefined> {
    const current = await listSegments(this.#source, [segment]);
    const merged = current.find((other) => covers(other, segment));
    if (merged === undefined || current.some(({ path }) => path === segment.path)) return undefined;
    const known = this.#knownReplacement(segment);
    const replacement = known ?? { merged, entries: this.#download(merged) };
    this.#replacements.set(segment.memberId, replacement);
    return replacement;
  }

  async #download(segment: Segment): Promise<ArchivedEntry[]> {
    const chunks: Uint8Array[] = [];
    let sizeBytes = 0;
    for await (const chunk of this.#source.read(segment.path)) {
      sizeBytes += chunk.length;
      if (sizeBytes > MAX_SEGMENT_FILE_BYTES) {
        throw new Error(`the file is larger than ${humanSize(MAX_SEGMENT_FILE_BYTES)}`);
      }
      chunks.push(chunk);
    }
    const bytes = Buffer.concat(chunks);
    // The state machine expects `slice` to copy, which it does not do for a Buffer.
    return decodeSegment(segment, new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.length));
  }
}
