// A simulated disk with a pessimistic crash model. Reads and directory operations take no virtual
// time. Asynchronous writes and syncs complete after a random delay, in any order.
//
// On power loss, each unsynced write is independently kept, lost, torn at a sector boundary, or
// partly replaced with garbage. Each create, rename or remove that `syncDirectory` has not covered
// may be undone. Tests can also inject an error into any call, or make the disk hang.

import { assert } from "../../src/base/assert.ts";
import type { Clock, Disk, Done, File, OpenOptions } from "../../src/io/io.ts";
import type { SimRandom } from "./sim-random.ts";
import {
  type Change,
  type Fate,
  SECTOR_BYTES,
  SimDirectoryNode,
  SimFileNode,
  type SimNode,
} from "./sim-tree.ts";

export type Operation =
  | "open"
  | "list"
  | "makeDirectory"
  | "rename"
  | "remove"
  | "syncDirectory"
  | "read"
  | "write"
  | "sync"
  | "truncate";

type FaultCode = "EIO" | "ENOSPC" | "EROFS" | "EACCES";

const FAULT_TEXT: Record<FaultCode | "ENOENT" | "EEXIST" | "ENOTDIR" | "EISDIR", string> = {
  EIO: "i/o error",
  ENOSPC: "no space left on device",
  EROFS: "read-only file system",
  EACCES: "permission denied",
  ENOENT: "no such file or directory",
  EEXIST: "file already exists",
  ENOTDIR: "not a directory",
  EISDIR: "illegal operation on a directory",
};

const badBlocks = new WeakMap<object, number>();

const FATES: readonly Fate[] = ["kept", "lost", "torn", "garbled"];

export interface SimDiskOptions {
  readonly clock: Clock;
  readonly random: SimRandom;
  /** The possible outcomes of an unsynced write on power loss. */
  readonly fates?: readonly Fate[];
  /** The latency range of asynchronous writes and syncs: [low, high). */
  readonly writeMs?: readonly [number, number];
  readonly syncMs?: readonly [number, number];
}

/** Thrown by every call after the power loss that `losePowerAt` scheduled. */
export class PowerLoss extends Error {
  override name = "PowerLoss";
}

interface Fault {
  readonly operation: Operation | "any";
  readonly code: FaultCode;
  remaining: number;
}

export class SimDisk implements Disk {
  clock: Clock;
  readonly random: SimRandom;
  fates: readonly Fate[];
  writeMs: readonly [number, number];
  syncMs: readonly [number, number];
  /** The number of calls so far, by kind and in total. */
  readonly calls: Record<Operation | "any", number> = newCounts();
  /** Decides whether a call fails with EIO, in addition to those that `failAt` has selected. */
  shouldFail: (operation: Operation, path: string) => boolean = () => false;
  #root = new SimDirectoryNode();
  #faults: Fault[] = [];
  #callsUntilPowerLoss = Infinity;
  /** The result of `freeBytes`. Tests set it; writes do not reduce it. */
  availableBytes: number = Number.POSITIVE_INFINITY;
  /** If finite, `freeBytes` is this minus the files' blocks, and writes beyond it fail. */
  capacityBytes: number = Number.POSITIVE_INFINITY;
  availableInodes: number = Number.POSITIVE_INFINITY;
  /** If true, the OS page cache contains only pages that were prefetched. */
  hasColdCache = false;
  /** The prefetched page numbers. For simplicity, all files share this set. */
  readonly cachedPages: Set<number> = new Set();
  /** The number of reads that missed the page cache, and so would have blocked. */
  blockedReadCount = 0;
  /** The number of asynchronous operations in flight. */
  inFlightCount = 0;
  /** Incremented on every crash or kill, which invalidates open files and pending operations. */
  epoch = 0;
  /** The files that the current process has open. */
  readonly openFiles: Set<SimFile> = new Set();
  /** The paths that the current process could not remove because of an injected fault. */
  readonly failedRemovals: Set<string> = new Set();
  /**
   * The synchronous calls that were made while the disk was hung, such as "open /data/file". They
   * return immediately here, but might block a real process. Cached reads are not included.
   */
  readonly callsWhileHung: string[] = [];
  /** The completions that a hung disk is holding back. Undefined unless the disk is hung. */
  #held: (() => void)[] | undefined;

  constructor(options: SimDiskOptions) {
    this.clock = options.clock;
    this.random = options.random;
    this.fates = options.fates ?? FATES;
    this.writeMs = options.writeMs ?? [0.01, 0.1];
    this.syncMs = options.syncMs ?? [0.05, 0.5];
  }

  /** Fails the nth call of `operation` from now, where 1 is the next call. */
  failAt(operation: Operation | "any", n: number, code: FaultCode): void {
    this.#faults.push({ operation, code, remaining: n });
  }

  clearFaults(): void {
    this.#faults = [];
    this.#callsUntilPowerLoss = Infinity;
  }

  /**
   * Stops completing asynchronous operations, including those in flight, until `resume`. The hang
   * outlasts the process, like that of a real volume.
   */
  hang(): void {
    this.#held ??= [];
  }

  resume(): void {
    const held = this.#held ?? [];
    this.#held = undefined;
    for (const complete of held) complete();
  }

  get isHung(): boolean {
    return this.#held !== undefined;
  }

  /** Completes an asynchronous operation after its latency, and not while the disk is hung. */
  complete(delayMs: number, finish: () => void): void {
    const { clock, epoch } = this;
    const tryFinish = (): void => {
      if (epoch !== this.epoch || this.hasLostPower) return;
      if (this.#held !== undefined) {
        this.#held.push(() => epoch === this.epoch && clock.after(0, tryFinish));
        return;
      }
      this.inFlightCount--;
      finish();
    };
    this.inFlightCount++;
    clock.after(delayMs, tryFinish);
  }

  /** Makes the nth and all later calls throw `PowerLoss`. The test should then call `crash`. */
  losePowerAt(n: number): void {
    this.#callsUntilPowerLoss = n - 1;
  }

  get hasLostPower(): boolean {
    return this.#callsUntilPowerLoss < 0;
  }

  /** Simulates power loss: drops open files, locks and pending operations, and may lose data. */
  crash(): void {
    this.#root = this.#root.afterCrash(this.random, this.fates);
    this.#forgetProcess();
  }

  /** Simulates process death: releases open files and locks, but keeps unsynced data. */
  kill(): void {
    this.#root.onProcessDeath(this.random);
    this.#forgetProcess();
  }

  #forgetProcess(): void {
    this.epoch++;
    this.inFlightCount = 0;
    this.openFiles.clear();
    this.failedRemovals.clear();
    this.clearFaults();
  }

  /** Returns a disk image, as a snapshot of a block device would. This disk is not affected. */
  image(): SimDirectoryNode {
    return this.#root.afterCrash(this.random, this.fates);
  }

  /** Replaces all content with an image, by default an empty one. No process may be running. */
  mount(image: SimDirectoryNode = new SimDirectoryNode()): void {
    this.#root = image;
  }

  /**
   * Returns the content of every file under `directory`, by relative path. Unlike the methods of
   * `Disk`, it does not count as a call, so it cannot trigger an injected error.
   */
  contentsOf(directory: string): Map<string, Uint8Array> {
    const files = new Map<string, Uint8Array>();
    const visit = (node: SimNode | undefined, names: readonly string[]): void => {
      if (node?.kind === "directory") {
        for (const [name, child] of node.entries) visit(child, [...names, name]);
      } else if (node !== undefined) {
        const bytes = new Uint8Array(node.visible.sizeBytes);
        node.visible.read(bytes, 0);
        files.set(names.join("/"), bytes);
      }
    };
    visit(this.#find(directory), []);
    return files;
  }

  /** Returns a copy in a state that a crash could produce now. This disk is not affected. */
  crashedCopy(clock: Clock, random: SimRandom): SimDisk {
    const { fates, writeMs, syncMs } = this;
    const copy = new SimDisk({ clock, random, fates, writeMs, syncMs });
    copy.#root = this.#root.afterCrash(random, fates);
    return copy;
  }

  flipBit(path: string, bit: number): void {
    this.#fileNode(path, "open").flipBit(bit);
  }

  open(path: string, options: OpenOptions): File {
    this.count("open", path);
    const [parent, name] = this.#parentOf(path, "open");
    let node = name === "" ? parent : parent.entries.get(name);
    if (options.mode === "create") {
      if (node !== undefined) throw diskError("EEXIST", "open", path);
      node = new SimFileNode();
      parent.set(name, node);
    } else if (node === undefined) {
      throw diskError("ENOENT", "open", path);
    }
    if (node.kind === "directory" && options.mode !== "read") {
      throw diskError("EISDIR", "open", path);
    }
    return new SimFile(this, path, node, options);
  }

  exists(path: string): boolean {
    return this.#find(path) !== undefined;
  }

  leadsTo(path: string, node: SimNode): boolean {
    return this.#find(path) === node;
  }

  hasName(node: SimNode, under: SimNode = this.#root): boolean {
    if (under.kind === "file") return under === node;
    return under === node || [...under.entries.values()].some((child) => this.hasName(node, child));
  }

  isDirectory(path: string): boolean {
    return this.#find(path)?.kind === "directory";
  }

  spacePool(): undefined {
    return undefined;
  }

  freeInodes(): number {
    return this.availableInodes;
  }

  freeBytes(): number {
    if (this.capacityBytes === Number.POSITIVE_INFINITY) return this.availableBytes;
    const sizeOf = (node: SimNode): number =>
      node.kind === "file"
        ? node.allocatedBytes
        : [...node.entries.values()].reduce((sum, child) => sum + sizeOf(child), 0);
    return Math.max(0, this.capacityBytes - sizeOf(this.#root));
  }

  /** Lets another program take all but `leftBytes`. Restoring `capacityBytes` ends that. */
  fill(leftBytes = 0): void {
    const { capacityBytes } = this;
    this.capacityBytes = 1e12;
    this.capacityBytes = Math.min(capacityBytes, 1e12 - this.freeBytes() + leftBytes);
  }

  /** Returns an error if the disk lacks the space to allocate a file's blocks up to `endBytes`. */
  spaceError(node: SimFileNode, endBytes: number, path: string): Error | null {
    const neededBytes = endBytes - node.allocatedBytes;
    if (neededBytes <= 0 || this.capacityBytes === Number.POSITIVE_INFINITY) return null;
    return neededBytes <= this.freeBytes() ? null : diskError("ENOSPC", "write", path);
  }

  list(directory: string): string[] {
    this.count("list", directory);
    return [...this.#directoryNode(directory, "scandir").entries.keys()].sort();
  }

  makeDirectory(path: string): void {
    this.count("makeDirectory", path);
    let directory = this.#root;
    for (const name of partsOf(path)) {
      let next = directory.entries.get(name);
      if (next === undefined) {
        next = new SimDirectoryNode();
        directory.set(name, next);
      }
      if (next.kind !== "directory") throw diskError("EEXIST", "mkdir", path);
      directory = next;
    }
  }

  rename(from: string, to: string): void {
    this.count("rename", from);
    const [fromParent, fromName] = this.#parentOf(from, "rename");
    const [toParent, toName] = this.#parentOf(to, "rename");
    const node = fromParent.entries.get(fromName);
    if (node === undefined) throw diskError("ENOENT", "rename", from);
    const replaced = toParent.entries.get(toName);
    if (replaced?.kind === "directory" && replaced.entries.size > 0) {
      throw diskError("EEXIST", "rename", to);
    }
    if (replaced === node) return;
    // The two halves of the rename share this object, so a crash keeps or undoes both.
    const change = {};
    toParent.set(toName, node, change);
    fromParent.set(fromName, undefined, change);
  }

  /** Creates a hard link. */
  link(from: string, to: string): void {
    const [parent, name] = this.#parentOf(to, "link");
    parent.set(name, this.#fileNode(from, "link"));
  }

  remove(path: string): void {
    this.count("remove", path);
    const node = this.#find(path);
    if (node === undefined) return;
    if (node.kind === "directory") {
      for (const name of [...node.entries.keys()]) this.remove(`${path}/${name}`);
    }
    const [parent, name] = this.#parentOf(path, "rm");
    parent.set(name, undefined);
  }

  syncDirectory(directory: string, done?: Done): void {
    const node = this.#directoryNode(directory, "fsync");
    if (done === undefined) {
      this.count("syncDirectory", directory);
      node.completeSync(node.unsynced());
      return;
    }
    const error = this.countAndGetError("syncDirectory", directory);
    const covered = node.unsynced();
    this.complete(this.random.between(...this.syncMs), () => {
      if (error === null) node.completeSync(covered);
      done(error);
    });
  }

  /** See `callsWhileHung`. */
  recordBlockingCall(operation: Operation, path: string): void {
    if (this.isHung) this.callsWhileHung.push(`${operation} ${path}`);
  }

  /** Counts a synchronous call, and throws if an error was scheduled for it. */
  count(operation: Operation, path: string): void {
    if (operation !== "read") this.recordBlockingCall(operation, path);
    const error = this.countAndGetError(operation, path);
    if (error !== null) throw error;
  }

  countAndGetError(operation: Operation, path: string): Error | null {
    if (this.#callsUntilPowerLoss-- <= 0) {
      this.#callsUntilPowerLoss = -1;
      throw new PowerLoss(`power lost at ${operation} of ${path}`);
    }
    this.calls[operation]++;
    this.calls.any++;
    let failed: Fault | undefined;
    for (const fault of this.#faults) {
      if (fault.operation !== "any" && fault.operation !== operation) continue;
      if (--fault.remaining === 0) failed = fault;
    }
    if (this.shouldFail(operation, path)) failed ??= { operation, code: "EIO", remaining: 0 };
    if (failed === undefined) return null;
    this.#faults = this.#faults.filter((fault) => fault.remaining > 0);
    if (operation === "remove") this.failedRemovals.add(path);
    return diskError(failed.code, operation, path);
  }

  #find(path: string): SimNode | undefined {
    let node: SimNode | undefined = this.#root;
    for (const name of partsOf(path)) {
      if (node?.kind !== "directory") return undefined;
      node = node.entries.get(name);
    }
    return node;
  }

  #parentOf(path: string, call: string): [SimDirectoryNode, string] {
    const parts = partsOf(path);
    const name = parts.pop() ?? "";
    return [this.#directoryNode(`/${parts.join("/")}`, call), name];
  }

  #directoryNode(path: string, call: string): SimDirectoryNode {
    const node = this.#find(path);
    if (node === undefined) throw diskError("ENOENT", call, path);
    if (node.kind !== "directory") throw diskError("ENOTDIR", call, path);
    return node;
  }

  #fileNode(path: string, call: string): SimFileNode {
    const node = this.#find(path);
    if (node === undefined) throw diskError("ENOENT", call, path);
    if (node.kind !== "file") throw diskError("EISDIR", call, path);
    return node;
  }
}

const PAGE_BYTES = 4096;

function pagesOf(position: number, lengthBytes: number): number[] {
  const first = Math.floor(position / PAGE_BYTES);
  const length = Math.ceil((position + lengthBytes) / PAGE_BYTES) - first;
  return Array.from({ length }, (_, at) => first + at);
}

export class SimFile implements File {
  readonly path: string;
  readonly #disk: SimDisk;
  readonly #node: SimNode;
  readonly #options: OpenOptions;
  readonly #epoch: number;
  #open = true;
  #inFlight = 0;

  constructor(disk: SimDisk, path: string, node: SimNode, options: OpenOptions) {
    this.path = path;
    this.#disk = disk;
    this.#node = node;
    this.#options = options;
    this.#epoch = disk.epoch;
    disk.openFiles.add(this);
  }

  /** True while an operation is in flight, during which the file cannot be closed. */
  get isBusy(): boolean {
    return this.#inFlight > 0;
  }

  sizeBytes(): number {
    return this.#file("fstat").visible.sizeBytes;
  }

  read(target: Uint8Array, position: number): number {
    this.#disk.count("read", this.path);
    if (!this.#isCached(position, target.length)) {
      this.#disk.blockedReadCount++;
      this.#disk.recordBlockingCall("read", this.path);
    }
    const node = this.#file("read");
    const bad = badBlocks.get(node);
    if (bad !== undefined && pagesOf(position, target.length).includes(bad))
      throw diskError("EIO", "read", this.path);
    return node.visible.read(target, position);
  }

  /** Makes the block at `position` unreadable, until the file is deleted or the power is lost. */
  spoilBlock(position: number): void {
    badBlocks.set(this.#file("read"), pagesOf(position, 1)[0]!);
  }

  readCached(bytes: Uint8Array, position: number, start?: number, end?: number): boolean {
    const target = bytes.subarray(start, end);
    if (this.#isCached(position, target.length))
      return this.read(target, position) === target.length;
    // A failed read may have partly filled the buffer, so poison it.
    target.fill(0xcd);
    return false;
  }

  prefetch(position: number, lengthBytes: number, done: () => void): void {
    this.#assertOpen();
    this.#later(this.#drawMs(this.#disk.writeMs), () => {
      if (this.#disk.hasColdCache)
        for (const page of pagesOf(position, lengthBytes)) this.#disk.cachedPages.add(page);
      done();
    });
  }

  #isCached(position: number, lengthBytes: number): boolean {
    return (
      !this.#disk.hasColdCache ||
      pagesOf(position, lengthBytes).every((page) => this.#disk.cachedPages.has(page))
    );
  }

  writeBlocking(bytes: Uint8Array, position: number): void {
    const node = this.#writable();
    this.#disk.recordBlockingCall("write", this.path);
    const spaceError = this.#disk.spaceError(node, position + bytes.length, this.path);
    if (spaceError !== null) throw spaceError;
    const error = this.#disk.countAndGetError("write", this.path);
    const change = newChange(
      position,
      error === null ? bytes : this.#tornPrefixOf(bytes, position),
    );
    node.apply(change);
    if (error !== null) throw error;
    if (this.#options.durable === true) node.completeSync([change], null);
  }

  write(bytes: Uint8Array, position: number, done: Done): void {
    const node = this.#writable();
    const spaceError = this.#disk.spaceError(node, position + bytes.length, this.path);
    if (spaceError !== null) {
      this.#later(this.#drawMs(this.#disk.writeMs), () => done(spaceError));
      return;
    }
    const error = this.#disk.countAndGetError("write", this.path);
    const change = newChange(
      position,
      error === null ? bytes : this.#tornPrefixOf(bytes, position),
    );
    for (const other of node.inFlight) {
      const apart =
        other.position + other.bytes!.length <= position ||
        position + bytes.length <= other.position;
      assert(apart, `two in-flight writes overlap in ${this.path}`);
    }
    node.inFlight.add(change);
    const durable = this.#options.durable === true;
    const extraMs = durable ? this.#drawMs(this.#disk.syncMs) : 0;
    this.#later(this.#drawMs(this.#disk.writeMs) + extraMs, () => {
      const unchanged = error !== null || equal(change.bytes!, bytes);
      assert(unchanged, `bytes changed while they were written to ${this.path}`);
      node.inFlight.delete(change);
      node.apply(change);
      if (durable && error === null) node.completeSync([change], null);
      done(error);
    });
  }

  sync(done: Done): void {
    const node = this.#writable();
    const error = this.#disk.countAndGetError("sync", this.path);
    const covered = node.unsynced();
    this.#later(this.#drawMs(this.#disk.syncMs), () => {
      node.completeSync(covered, error);
      done(error);
    });
  }

  syncBlocking(): void {
    const node = this.#file("fdatasync");
    this.#disk.recordBlockingCall("sync", this.path);
    const error = this.#disk.countAndGetError("sync", this.path);
    node.completeSync(node.unsynced(), error);
    if (error !== null) throw error;
  }

  truncate(sizeBytes: number): void {
    const node = this.#writable();
    this.#disk.count("truncate", this.path);
    node.apply({ position: sizeBytes, bytes: undefined, synced: false, orphaned: false });
  }

  allocate(sizeBytes: number): void {
    const node = this.#writable();
    const spaceError = this.#disk.spaceError(node, sizeBytes, this.path);
    if (spaceError !== null) throw spaceError;
    this.truncate(Math.max(sizeBytes, this.sizeBytes()));
    node.allocatedBytes = Math.max(node.allocatedBytes, sizeBytes);
  }

  reserve(position: number, lengthBytes: number): boolean {
    const node = this.#writable();
    const neededBytes = Math.max(0, position + lengthBytes - node.allocatedBytes);
    const freeBytes = this.#disk.freeBytes();
    // As on ext4, a call that fails keeps the blocks that it got. A disk without a capacity would
    // give its `availableBytes` again and again.
    const isKept = neededBytes <= freeBytes || Number.isFinite(this.#disk.capacityBytes);
    if (isKept) node.allocatedBytes += Math.min(neededBytes, freeBytes);
    return neededBytes <= freeBytes;
  }

  allocatedBytes(): number {
    return this.#file("fstat").allocatedBytes;
  }

  truncateGradually(sizeBytes: number, done: Done): void {
    const node = this.#writable();
    const error = this.#disk.countAndGetError("truncate", this.path);
    const position = Math.min(sizeBytes, this.sizeBytes());
    this.#later(this.#drawMs(this.#disk.syncMs), () => {
      if (error === null) {
        node.apply({ position, bytes: undefined, synced: false, orphaned: false });
      }
      done(error);
    });
  }

  isAt(path: string): boolean {
    return this.#disk.leadsTo(path, this.#node);
  }

  isUnlinked(): boolean {
    return !this.#disk.hasName(this.#node);
  }

  isExclusive(): boolean {
    return true;
  }

  isOpenElsewhere(): boolean {
    return false;
  }

  tryLock(kind: "exclusive" | "shared"): boolean {
    this.#assertOpen();
    const isReadOnly = this.#node.kind !== "directory" && this.#options.mode === "read";
    assert(kind === "shared" || !isReadOnly, "NFS denies an exclusive lock to a reader", this.path);
    for (const [holder, held] of this.#node.locks) {
      if (holder !== this && (kind === "exclusive" || held === "exclusive")) return false;
    }
    this.#node.locks.set(this, kind);
    return true;
  }

  close(): void {
    if (this.#epoch !== this.#disk.epoch) return;
    assert(this.#inFlight === 0, "file closed while writes or syncs are in flight");
    this.#open = false;
    this.#disk.openFiles.delete(this);
    this.#node.locks.delete(this);
  }

  #later(delayMs: number, finish: () => void): void {
    this.#inFlight++;
    this.#disk.complete(delayMs, () => {
      this.#inFlight--;
      finish();
    });
  }

  #drawMs([low, high]: readonly [number, number]): number {
    return this.#disk.random.between(low, high);
  }

  /** Returns the prefix that a failed write leaves on disk. It ends at a sector boundary. */
  #tornPrefixOf(bytes: Uint8Array, position: number): Uint8Array {
    const before = position % SECTOR_BYTES;
    const sectors = Math.ceil((before + bytes.length) / SECTOR_BYTES);
    const end = this.#disk.random.below(sectors + 1) * SECTOR_BYTES - before;
    return bytes.slice(0, Math.max(0, end));
  }

  #assertOpen(): void {
    assert(this.#open, `${this.path} is closed`);
    assert(this.#epoch === this.#disk.epoch, `${this.path} was opened before the crash`);
  }

  #file(call: string): SimFileNode {
    this.#assertOpen();
    if (this.#node.kind === "file") return this.#node;
    throw diskError("EISDIR", call, this.path);
  }

  #writable(): SimFileNode {
    assert(this.#options.mode !== "read", `${this.path} is open for reading only`);
    return this.#file("write");
  }
}

function newChange(position: number, bytes: Uint8Array): Change {
  return { position, bytes: bytes.slice(), synced: false, orphaned: false };
}

function newCounts(): Record<Operation | "any", number> {
  return {
    open: 0,
    list: 0,
    makeDirectory: 0,
    rename: 0,
    remove: 0,
    syncDirectory: 0,
    read: 0,
    write: 0,
    sync: 0,
    truncate: 0,
    any: 0,
  };
}

function partsOf(path: string): string[] {
  return path.split("/").filter((part) => part !== "" && part !== ".");
}

function equal(left: Uint8Array, right: Uint8Array): boolean {
  return Buffer.compare(left, right) === 0;
}

function diskError(code: keyof typeof FAULT_TEXT, call: string, path: string): Error {
  const error = new Error(`${code}: ${FAULT_TEXT[code]}, ${call} '${path}'`);
  return Object.assign(error, { code, syscall: call, path });
}
