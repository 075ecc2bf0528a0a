// A Disk wrapper that tracks the files that an embedded member opens between one start and the
// following stop.
//
// A member that stops on a fatal error leaves its files open and locked, possibly with I/O in
// flight. A standalone process would exit and let the kernel clean up. An embedding process keeps
// running, so it must call `release` before the member can restart. After `release`, the failed
// member's completion callbacks are never invoked.

import type { LockKind } from "../io/file-lock.ts";
import type { Done, File, OpenOptions } from "../io/io.ts";
import { TrackedDisk } from "../io/tracked-disk.ts";

export class MemberDisk extends TrackedDisk {
  readonly #files = new Set<MemberFile>();
  #isReleased = false;

  /** Closes each file as soon as its in-flight I/O completes. */
  async release(): Promise<void> {
    this.#isReleased = true;
    await Promise.all([...this.#files].map((file) => file.release()));
  }

  override open(path: string, options: OpenOptions): File {
    if (this.#isReleased) throw releasedError(path);
    const file = new MemberFile(super.open(path, options), () => this.#files.delete(file));
    this.#files.add(file);
    return file;
  }

  override syncDirectory(directory: string, done?: Done): void {
    if (done === undefined) super.syncDirectory(directory);
    else {
      super.syncDirectory(directory, (error) => {
        if (!this.#isReleased) done(error);
      });
    }
  }
}

class MemberFile implements File {
  readonly #file: File;
  readonly #onClosed: () => void;
  #inFlight = 0;
  /** Defined if and only if `release` has been called. Called when no I/O is in flight. */
  #onIdle: (() => void) | undefined;

  constructor(file: File, onClosed: () => void) {
    this.#file = file;
    this.#onClosed = onClosed;
  }

  async release(): Promise<void> {
    const idle = new Promise<void>((resolve) => {
      this.#onIdle = resolve;
    });
    if (this.#inFlight > 0) await idle;
    this.#file.close();
    this.#onClosed();
  }

  get path(): string {
    return this.#file.path;
  }

  sizeBytes(): number {
    return this.#unreleasedFile.sizeBytes();
  }

  read(target: Uint8Array, position: number): number {
    return this.#unreleasedFile.read(target, position);
  }

  readCached(target: Uint8Array, position: number): boolean {
    return this.#unreleasedFile.readCached(target, position);
  }

  prefetch(position: number, lengthBytes: number, done: () => void): void {
    this.#trackIo(done, (onComplete) =>
      this.#file.prefetch(position, lengthBytes, () => onComplete(null)),
    );
  }

  writeBlocking(bytes: Uint8Array, position: number): void {
    this.#unreleasedFile.writeBlocking(bytes, position);
  }

  write(bytes: Uint8Array, position: number, done: Done): void {
    this.#trackIo(done, (onComplete) => this.#file.write(bytes, position, onComplete));
  }

  sync(done: Done): void {
    this.#trackIo(done, (onComplete) => this.#file.sync(onComplete));
  }

  syncBlocking(): void {
    this.#unreleasedFile.syncBlocking();
  }

  truncate(sizeBytes: number): void {
    this.#unreleasedFile.truncate(sizeBytes);
  }

  truncateGradually(sizeBytes: number, done: Done): void {
    this.#trackIo(done, (onComplete) => this.#file.truncateGradually(sizeBytes, onComplete));
  }

  linkCount(): number {
    return this.#unreleasedFile.linkCount();
  }

  isOpenElsewhere(): boolean {
    return this.#unreleasedFile.isOpenElsewhere();
  }

  tryLock(kind: LockKind): boolean {
    return this.#unreleasedFile.tryLock(kind);
  }

  close(): void {
    if (this.#onIdle !== undefined) return;
    this.#file.close();
    this.#onClosed();
  }

  /** @throws Error after `release`, because the file descriptor may have been reused */
  get #unreleasedFile(): File {
    if (this.#onIdle !== undefined) throw releasedError(this.path);
    return this.#file;
  }

  #trackIo(done: Done, start: (onComplete: Done) => void): void {
    if (this.#onIdle !== undefined) return;
    this.#inFlight++;
    start((error) => {
      this.#inFlight--;
      if (this.#onIdle === undefined) done(error);
      else if (this.#inFlight === 0) this.#onIdle();
    });
  }
}

function releasedError(path: string): Error {
  return new Error(`${path}: the member that opened this file has stopped`);
}
