// FFI bindings, through koffi, for libc functions that Node lacks: file locks compatible with Go
// programs (file-lock.ts), Unix datagram sockets (unix-datagram.ts), non-blocking file reads and
// preallocation (node-disk.ts). The functions of Node's own OpenSSL are found in the same way.
//
// koffi is an optional dependency with prebuilt binaries, so every caller must handle its absence.
// It is loaded on first use, which takes a few milliseconds. Release binaries embed koffi's native
// addon without its JavaScript wrapper, because we use only the addon.

import { createRequire } from "node:module";
import { getSystemErrorName } from "node:util";
import { embeddedFile, loadAddon } from "./embedded-files.ts";

const requireModule = createRequire(import.meta.url);

/** Returns the result of the C function. If it is negative, `lastError` has the reason. */
export type LibcFunction = (...args: readonly unknown[]) => number;

/** A function for C to call. koffi passes an integer as a number if that is exact. */
type Callback = (...args: readonly (number | bigint)[]) => number;

/**
 * The subset of koffi's API that we use, declared here because the package may not be installed.
 */
interface Koffi {
  /** null loads the libraries of this process, which always include the C library. */
  load(path: null): { func(declaration: string): LibcFunction };
  errno(): number;
  address(bytes: Uint8Array): bigint;
  proto(result: string, parameters: readonly string[]): unknown;
  pointer(type: unknown): unknown;
  register(callback: Callback, type: unknown): unknown;
}

/** Undefined before the first attempt to load koffi, and null if that attempt failed. */
let library: { readonly koffi: Koffi; readonly handle: ReturnType<Koffi["load"]> } | null;

/**
 * Loads koffi, and reports whether it is available. A release binary may have to extract koffi's
 * addon to a file. `fallbackDir` is a directory for it, in case the default locations do not work.
 */
export function loadLibc(fallbackDir?: string): boolean {
  // Retry a failed load if this caller offers a fallback directory.
  if (library === undefined || (library === null && fallbackDir !== undefined))
    library = loadLibrary(fallbackDir);
  return library !== null;
}

/** Binds a C function, such as `int flock(int, int)`. Returns undefined if it is not available. */
export function libcFunction(declaration: string): LibcFunction | undefined {
  loadLibc();
  try {
    return library?.handle.func(declaration);
  } catch {
    return undefined;
  }
}

function loadLibrary(fallbackDir: string | undefined): typeof library {
  try {
    const native = embeddedFile("koffi.node");
    const koffi =
      native === undefined
        ? (requireModule("koffi") as { default: Koffi }).default
        : (loadAddon("koffi.node", native, fallbackDir) as Koffi);
    return { koffi, handle: koffi.load(null) };
  } catch {
    return null;
  }
}

/** Returns the memory address of `bytes`. `libcFunction` must have succeeded before. */
export function addressOf(bytes: Uint8Array): bigint {
  return library!.koffi.address(bytes);
}

/**
 * Returns a pointer to a C function that calls `callback` and returns its result as an int. It is
 * never freed, and must be called on this thread. `libcFunction` must have succeeded before.
 */
export function nativeCallback(parameters: readonly string[], callback: Callback): unknown {
  const { koffi } = library!;
  return koffi.register(callback, koffi.pointer(koffi.proto("int", parameters)));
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
 * Asks Linux to back a new buffer with 2 MB transparent huge pages where they fit, which cuts the
 * page faults for filling it by a factor of 512.
 */
export function preferHugePages(bytes: Uint8Array): void {
  if (process.platform !== "linux" || bytes.length < 2n * HUGE_PAGE_BYTES) return;
  const madvise = libcFunction("int madvise(uintptr_t, size_t, int)");
  if (madvise === undefined) return;
  const start = (addressOf(bytes) + HUGE_PAGE_BYTES - 1n) & -HUGE_PAGE_BYTES;
  const end = (addressOf(bytes) + BigInt(bytes.length)) & -HUGE_PAGE_BYTES;
  madvise(start, end - start, MADV_HUGEPAGE);
}

let mallocTrim: LibcFunction | null | undefined;

/**
 * Returns free heap pages to the kernel (malloc_trim). Otherwise glibc retains fragmented free
 * memory indefinitely, and it counts toward RSS. Blocks the thread.
 */
export function trimMemory(): void {
  if (mallocTrim === undefined) mallocTrim = libcFunction("int malloc_trim(size_t)") ?? null;
  mallocTrim?.(0);
}
