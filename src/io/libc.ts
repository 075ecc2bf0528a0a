// Calls functions of the C library that Node lacks, through the package koffi: locks that Go
// programs respect (file-lock.ts), datagrams on Unix sockets (unix-datagram.ts), and reads that do
// not wait for the disk (node-disk.ts).
//
// The package is an optional dependency with prebuilt binaries. It is loaded at the first call,
// which takes some milliseconds. Each caller must handle its absence. The released programs contain
// the package's native half, which is all that we use.

import { createRequire } from "node:module";
import { getSystemErrorName } from "node:util";
import { embeddedFile, loadAddon } from "./embedded-files.ts";

const load = createRequire(import.meta.url);

/** Returns the result of the C function. If it is negative, `lastError` has the reason. */
export type LibcFunction = (...args: readonly unknown[]) => number;

/**
 * The part of koffi's interface that we use. Its own types are missing where it is not installed.
 */
interface Koffi {
  /** null loads the libraries of this process, which always include the C library. */
  load(path: null): { func(declaration: string): LibcFunction };
  errno(): number;
  address(bytes: Uint8Array): bigint;
}

let library: { readonly koffi: Koffi; readonly handle: ReturnType<Koffi["load"]> } | null;

/**
 * Declares a C function, such as `int flock(int, int)`. Returns undefined if koffi or the function
 * is missing. `folder` is one in which this program may write.
 */
export function libcFunction(declaration: string, folder?: string): LibcFunction | undefined {
  if (library === undefined || (library === null && folder !== undefined)) library = open(folder);
  try {
    return library?.handle.func(declaration);
  } catch {
    return undefined;
  }
}

function open(folder: string | undefined): typeof library {
  try {
    const native = embeddedFile("koffi.node");
    const koffi =
      native === undefined
        ? (load("koffi") as { default: Koffi }).default
        : (loadAddon("koffi.node", native, folder) as Koffi);
    return { koffi, handle: koffi.load(null) };
  } catch {
    return null;
  }
}

/** Returns where the bytes are in memory. `libcFunction` must have returned a function. */
export function addressOf(bytes: Uint8Array): bigint {
  return library!.koffi.address(bytes);
}

/** Returns the error number of the last call. */
export function lastErrno(): number {
  return library?.koffi.errno() ?? 0;
}

/** Returns the error of the last call, with its name as `code`, like the errors of node:fs. */
export function lastError(call: string): Error & { readonly code: string } {
  const code = getSystemErrorName(-lastErrno());
  return Object.assign(new Error(`${call}: ${code}`), { code });
}

const MADV_HUGEPAGE = 14;
const HUGE_PAGE_BYTES = 2n << 20n;

/**
 * Asks Linux to back new memory with pages of 2 MB, as far as they fit into it. Filling it then
 * takes a 512th of the page faults.
 */
export function preferHugePages(bytes: Uint8Array): void {
  if (process.platform !== "linux" || bytes.length < 2n * HUGE_PAGE_BYTES) return;
  const madvise = libcFunction("int madvise(uintptr_t, size_t, int)");
  if (madvise === undefined) return;
  const start = (addressOf(bytes) + HUGE_PAGE_BYTES - 1n) & -HUGE_PAGE_BYTES;
  const end = (addressOf(bytes) + BigInt(bytes.length)) & -HUGE_PAGE_BYTES;
  madvise(start, end - start, MADV_HUGEPAGE);
}

let trim: LibcFunction | null | undefined;

/**
 * Gives memory back to the system that was freed but lies between parts in use. glibc keeps that
 * for ever, and the system counts it. The thread waits meanwhile.
 */
export function trimMemory(): void {
  if (trim === undefined) trim = libcFunction("int malloc_trim(size_t)") ?? null;
  trim?.(0);
}
