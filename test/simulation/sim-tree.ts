// The files and directories of a simulated disk. Each has a visible state, which readers see, and a
// durable state, which survives power loss.
//
//   write ──► in flight ──► visible, at risk ──► synced: durable
//                 └── power loss: each write is kept, lost, torn or garbled
//
// A change is at risk until a sync that covers it has completed. Changes are applied to the durable
// state in the order in which they became visible.

import { SimBytes } from "./sim-bytes.ts";
import type { SimRandom } from "./sim-random.ts";

export const SECTOR_BYTES = 512;

export type Fate = "kept" | "lost" | "torn" | "garbled";

type LockKind = "exclusive" | "shared";

export interface Change {
  readonly position: number;
  /** The written bytes; undefined if the file was truncated or extended to `position`. */
  readonly bytes: Uint8Array | undefined;
  synced: boolean;
  /** True if a sync that covered this change failed. As on Linux, later syncs do not retry it. */
  orphaned: boolean;
}

export class SimFileNode {
  readonly kind: "file" = "file" as const;
  readonly visible: SimBytes;
  readonly inFlight: Set<Change> = new Set();
  readonly locks: Map<object, LockKind> = new Map();
  /** The part of the file that takes disk space. The only hole that is modeled is at the end. */
  allocatedBytes: number;
  readonly #durable: SimBytes;
  #atRisk: Change[] = [];

  constructor(content: SimBytes = new SimBytes(), allocatedBytes: number = content.sizeBytes) {
    this.visible = content;
    this.allocatedBytes = allocatedBytes;
    this.#durable = content.clone();
  }

  apply(change: Change): void {
    const { position, bytes } = change;
    if (bytes !== undefined)
      this.allocatedBytes = Math.max(this.allocatedBytes, position + bytes.length);
    // Extending the file keeps the blocks that are reserved beyond its end.
    else if (position <= this.visible.sizeBytes)
      this.allocatedBytes = Math.min(this.allocatedBytes, position);
    applyTo(this.visible, change);
    this.#atRisk.push(change);
  }

  /** Returns the changes that a sync starting now would cover. */
  unsynced(): Change[] {
    return this.#atRisk.filter((change) => !change.synced && !change.orphaned);
  }

  /** Records the result of a sync that covered `changes`. */
  completeSync(changes: readonly Change[], error: Error | null): void {
    for (const change of changes) {
      if (error === null) change.synced = true;
      else change.orphaned = true;
    }
    let done = 0;
    while (this.#atRisk[done]?.synced === true) applyTo(this.#durable, this.#atRisk[done++]!);
    if (done > 0) this.#atRisk = this.#atRisk.slice(done);
  }

  /** Flips one bit in both the visible and the durable state. */
  flipBit(bit: number): void {
    const position = Math.floor(bit / 8);
    for (const image of [this.visible, this.#durable]) {
      const byte = new Uint8Array(1);
      if (image.read(byte, position) === 0) continue;
      byte[0]! ^= 1 << (bit % 8);
      image.write(byte, position);
    }
  }

  /** Handles process death: each in-flight write either completes or is dropped. */
  onProcessDeath(random: SimRandom): void {
    for (const change of this.inFlight) if (random.oneIn(2)) this.apply(change);
    this.inFlight.clear();
    this.locks.clear();
  }

  afterCrash(random: SimRandom, fates: readonly Fate[]): SimFileNode {
    const content = this.#durable.clone();
    for (const change of [...this.#atRisk, ...this.inFlight]) {
      if (change.synced) applyTo(content, change);
      else applyWithFate(content, change, random.pick(fates), random);
    }
    return new SimFileNode(content, this.allocatedBytes);
  }
}

export type SimNode = SimFileNode | SimDirectoryNode;

/** Identifies a create, remove or rename. The two halves of a rename share it, so it is atomic. */
type NameChange = object;

interface EntryChange {
  readonly name: string;
  readonly node: SimNode | undefined;
  readonly change: NameChange;
}

export class SimDirectoryNode {
  readonly kind: "directory" = "directory" as const;
  readonly entries: Map<string, SimNode> = new Map();
  readonly locks: Map<object, LockKind> = new Map();
  readonly #durable = new Map<string, SimNode>();
  #atRisk: EntryChange[] = [];

  set(name: string, node: SimNode | undefined, change: NameChange = {}): void {
    setEntry(this.entries, name, node);
    this.#atRisk.push({ name, node, change });
  }

  onProcessDeath(random: SimRandom): void {
    for (const node of this.entries.values()) node.onProcessDeath(random);
    this.locks.clear();
  }

  /** Returns the changes that a sync starting now would cover. */
  unsynced(): readonly EntryChange[] {
    return this.#atRisk.slice();
  }

  completeSync(covered: readonly EntryChange[]): void {
    const last = covered.at(-1);
    // Another sync may have covered some or all of the changes in the meantime.
    const count = last === undefined ? 0 : this.#atRisk.indexOf(last) + 1;
    for (const { name, node } of this.#atRisk.slice(0, count)) setEntry(this.#durable, name, node);
    this.#atRisk = this.#atRisk.slice(count);
  }

  /**
   * Returns a post-crash copy. `copies` maps nodes to their copies, because a node can end up with
   * two names when only some renames survive. `decided` records whether each change survived.
   */
  afterCrash(
    random: SimRandom,
    fates: readonly Fate[],
    copies: Map<SimNode, SimNode> = new Map(),
    decided: Map<NameChange, boolean> = new Map(),
  ): SimDirectoryNode {
    const surviving = new Map(this.#durable);
    for (const { name, node, change } of this.#atRisk) {
      let survives = decided.get(change);
      if (survives === undefined) {
        survives = random.oneIn(2);
        decided.set(change, survives);
      }
      if (survives) setEntry(surviving, name, node);
    }
    const copy = new SimDirectoryNode();
    copies.set(this, copy);
    for (const [name, node] of surviving) {
      let next = copies.get(node);
      if (next === undefined) {
        if (node.kind === "file") next = node.afterCrash(random, fates);
        else next = node.afterCrash(random, fates, copies, decided);
        copies.set(node, next);
      }
      copy.entries.set(name, next);
      copy.#durable.set(name, next);
    }
    return copy;
  }
}

function setEntry(entries: Map<string, SimNode>, name: string, node: SimNode | undefined): void {
  if (node === undefined) entries.delete(name);
  else entries.set(name, node);
}

function applyTo(image: SimBytes, change: Change): void {
  if (change.bytes === undefined) image.truncate(change.position);
  else image.write(change.bytes, change.position);
}

function applyWithFate(image: SimBytes, change: Change, fate: Fate, random: SimRandom): void {
  const { bytes, position } = change;
  if (fate === "lost") return;
  if (bytes === undefined || bytes.length === 0 || fate === "kept") {
    applyTo(image, change);
    return;
  }
  const prefixOnly = random.oneIn(2);
  const firstSector = Math.floor(position / SECTOR_BYTES);
  const lastSector = Math.floor((position + bytes.length - 1) / SECTOR_BYTES);
  const cut = firstSector + random.below(lastSector - firstSector + 1);
  for (let sector = firstSector; sector <= lastSector; sector++) {
    const from = Math.max(0, sector * SECTOR_BYTES - position);
    const to = Math.min(bytes.length, (sector + 1) * SECTOR_BYTES - position);
    const part = bytes.subarray(from, to);
    const intact = prefixOnly ? sector < cut : random.oneIn(2);
    if (intact) image.write(part, position + from);
    else if (fate === "garbled") image.write(random.bytes(part.length), position + from);
  }
}
