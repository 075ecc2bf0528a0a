// FFI bindings, through koffi, for libc functions that Node lacks: file locks compatible with Go
// programs (file-lock.ts), Unix datagram sockets (unix-datagram.ts), non-blocking file reads and
// preallocation (node-disk.ts). The functions of Node's own OpenSSL are found in the same way.
//
// A member loads koffi before it starts, and nothing works around its absence. Other programs load
// it on first use, so client commands, which need none of these functions, work without it.

import { getSystemErrorName } from "node:util";
import { errorCode } from "../base/file-error.ts";
import { loadAddon } from "./addons.ts";
import { isSingleExecutable } from "./embedded-files.ts";

/** Returns the result of the C function. If it is negative, `lastError` has the reason. */
export interface LibcFunction {
  (...args: readonly unknown[]): number;
  /** Calls it in the thread pool. The last argument is a callback for an error or the result. */
  readonly async: (...args: readonly unknown[]) => void;
}

/** A function for C to call. koffi passes an integer as a number if that is exact. */
type Callback = (...args: readonly (number | bigint)[]) => number;

/** The subset of koffi's API that we use. Its addon provides all of it. */
interface Koffi {
  /** null loads the libraries of this process, which always include the C library. */
  load(path: null): { func(declaration: string): LibcFunction };
  errno(): number;
  address(bytes: Uint8Array): bigint;
  proto(result: string, parameters: readonly string[]): unknown;
  pointer(type: unknown): unknown;
  register(callback: Callback, type: unknown): unknown;
}

interface Library {
  readonly koffi: Koffi;
  readonly handle: ReturnType<Koffi["load"]>;
}

let library: Library | undefined;

/**
 * Loads koffi into this thread. See `loadAddon` for `fallbackDir`.
 * @throws Error that says why it failed, and what to do
 */
export function loadLibc(fallbackDir?: string): void {
  library ??= loadLibrary(fallbackDir);
}

/** Reports whether koffi can be loaded. Only for code that client commands share with members. */
export function canLoadLibc(): boolean {
  try {
    loadLibc();
    return true;
  } catch {
    return false;
  }
}

function loadLibrary(fallbackDir: string | undefined): Library {
  try {
    const addon = loadAddon("koffi", fallbackDir);
    const koffi = isSingleExecutable() ? (addon as Koffi) : (addon as { default: Koffi }).default;
    return { koffi, handle: koffi.load(null) };
  } catch (cause) {
    // Node.js appends the stack of requiring modules.
    const [reason] = (cause as Error).message.split("\n");
    const advice = !isSingleExecutable()
      ? "reinstall Quorate without --omit=optional, which leaves out koffi's prebuilt binary"
      : "install lib/quorate from the release archive, or set TMPDIR to a directory that is " +
        "writable and not mounted noexec";
    throw new Error(`cannot load the native addon koffi: ${reason}; ${advice}`, { cause });
  }
}

/**
 * Binds a C function, such as `int flock(int, int)`.
 * @throws Error if koffi cannot be loaded, or if this process lacks the function
 */
export function libcFunction(declaration: string): LibcFunction {
  loadLibc();
  return library!.handle.func(declaration);
}

/**
 * Binds a function that only some C libraries have, such as glibc's `malloc_trim`.
 * @throws Error if koffi cannot be loaded
 */
export function platformFunction(declaration: string): LibcFunction | null {
  loadLibc();
  try {
    return libcFunction(declaration);
  } catch {
    return null;
  }
}

/** Returns the memory address of `bytes`. A function must have been bound before. */
export function addressOf(bytes: Uint8Array): bigint {
  return library!.koffi.address(bytes);
}

/**
 * Returns a pointer to a C function that calls `callback` and returns its result as an int. It is
 * never freed, and must be called on this thread. A function must have been bound before.
 */
export function nativeCallback(parameters: readonly string[], callback: Callback): unknown {
  const { koffi } = library!;
  return koffi.register(callback, koffi.pointer(koffi.proto("int", parameters)));
}

/** Returns the error number of the last call. */
export function lastErrno(): number {
  return library!.koffi.errno();
}

/** Returns the error of the last call, with its name as `code`, like the errors of node:fs. */
export function lastError(call: string): Error & { readonly code: string } {
  const code = errorCode({ code: getSystemErrorName(-lastErrno()) })!;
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
  advise(bytes, HUGE_PAGE_BYTES, MADV_HUGEPAGE);
}

const MADV_DONTNEED = 4;

/**
 * Returns the memory of buffers that are garbage to the kernel, because an idle process may never
 * collect them. Their contents are lost.
 */
export function discardPages(buffers: readonly Uint8Array[]): void {
  if (process.platform !== "linux" || buffers.length === 0) return;
  const pageBytes = BigInt(libcFunction("int getpagesize()")());
  for (const bytes of buffers) advise(bytes, pageBytes, MADV_DONTNEED);
}

let madvise: LibcFunction | undefined;

/** Gives the advice for the pages of `pageBytes` that are entirely inside `bytes`. */
function advise(bytes: Uint8Array, pageBytes: bigint, advice: number): void {
  madvise ??= libcFunction("int madvise(uintptr_t, size_t, int)");
  const start = (addressOf(bytes) + pageBytes - 1n) & -pageBytes;
  const end = (addressOf(bytes) + BigInt(bytes.length)) & -pageBytes;
  if (start < end) madvise(start, end - start, advice);
}

let mallocTrim: LibcFunction | null | undefined;

/**
 * Returns free heap pages to the kernel (malloc_trim). Otherwise glibc retains fragmented free
 * memory indefinitely, and it counts toward RSS. Blocks the thread.
 */
export function trimMemory(): void {
  if (mallocTrim === undefined) mallocTrim = platformFunction("int malloc_trim(size_t)");
  mallocTrim?.(0);
}
