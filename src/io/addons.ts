// Loads the native addons, from their npm packages or from a release binary, which embeds them
// without their JavaScript wrappers.
//
// A worker thread inherits the path from which its parent has loaded an addon. A bundled worker has
// no path of its own, and would search for packages in the working directory, which another user
// may control. In a release binary, the dynamic linker knows the inherited path although its file
// is gone, so all threads share one copy.

import {
  closeSync,
  constants,
  fstatSync,
  openSync,
  readFileSync,
  statSync,
  unlinkSync,
  writeFileSync,
} from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { embeddedFile } from "./embedded-files.ts";

/** The npm package of each addon. A release binary embeds it as NAME.node. */
export const ADDON_PACKAGES = {
  bcrypt: "bcrypt",
  crc32: "@node-rs/crc32",
  koffi: "koffi",
} as const;

interface LoadedAddon {
  readonly path: string;
  readonly exports: unknown;
}

type AddonName = keyof typeof ADDON_PACKAGES;

const loaded = new Map<AddonName, unknown>();

/** Returns the path from which this thread or its parent has loaded the addon, if either has. */
export function addonPath(name: AddonName): string | undefined {
  const threads = process.getBuiltinModule("node:worker_threads");
  return threads.getEnvironmentData(`quorate.${name}`) as string | undefined;
}

/**
 * Returns an addon's exports, which takes a few milliseconds the first time on each thread. A
 * release binary may have to extract the addon to a file, and uses `fallbackDir` if the default
 * locations do not work.
 * @throws Error if the addon cannot be loaded
 */
export function loadAddon(name: AddonName, fallbackDir?: string): unknown {
  if (loaded.has(name)) return loaded.get(name);
  let path = addonPath(name);
  let exports: unknown;
  const content = embeddedFile(`${name}.node`);
  if (content === undefined) {
    const require = createRequire(import.meta.url);
    path ??= require.resolve(ADDON_PACKAGES[name]);
    exports = require(path);
  } else if (path === undefined) {
    ({ path, exports } = loadEmbedded(`${name}.node`, content, fallbackDir));
  } else exports = dlopen(path);
  process.getBuiltinModule("node:worker_threads").setEnvironmentData(`quorate.${name}`, path);
  loaded.set(name, exports);
  return exports;
}

/**
 * Loads an embedded native addon, which the dynamic linker can only read from a file.
 *
 * Packages and the container image install a copy of the addon in ../lib/quorate, relative to the
 * directory of the binary, because a hardened host may have no directory that is both writable and
 * executable. If there is no such copy, this function writes the addon to a temporary file. Its
 * last resorts are `fallbackDir` and the binary's own directory, which cannot be mounted noexec.
 *
 * Another user may control any of these directories, and replace a file at any time. Each file is
 * therefore opened once, and loaded through its descriptor.
 * @throws Error if the addon cannot be loaded from any of these locations
 */
export function loadEmbedded(file: string, content: Uint8Array, fallbackDir?: string): LoadedAddon {
  let firstError: unknown;
  try {
    return loadInstalledCopy(join(process.execPath, "../../lib/quorate", file), content);
  } catch {
    // Fall back to a temporary file.
  }
  for (const directory of [tmpdir(), "/dev/shm", fallbackDir, dirname(process.execPath)]) {
    try {
      if (directory !== undefined) return loadTemporaryCopy(directory, content);
    } catch (error) {
      firstError ??= error;
    }
  }
  throw firstError;
}

function loadInstalledCopy(path: string, content: Uint8Array): LoadedAddon {
  // A FIFO must not block us, and a symlink must not make us open a device.
  const descriptor = openSync(
    path,
    constants.O_RDONLY | constants.O_NONBLOCK | constants.O_NOFOLLOW,
  );
  try {
    const file = fstatSync(descriptor);
    // The owner of the executable already decides which code we run.
    const trustedOwners = [0, process.geteuid!(), statSync("/proc/self/exe").uid];
    const isShared = (file.mode & (constants.S_IWGRP | constants.S_IWOTH)) !== 0;
    if (!file.isFile() || isShared || !trustedOwners.includes(file.uid)) {
      throw new Error(`another user could change ${path}`);
    }
    if (file.size !== content.length || !readFileSync(descriptor).equals(content)) {
      throw new Error(`${path} belongs to another release`);
    }
    return loadDescriptor(descriptor);
  } finally {
    closeSync(descriptor);
  }
}

function loadTemporaryCopy(directory: string, content: Uint8Array): LoadedAddon {
  // The name is random, so that another user cannot occupy it.
  const path = join(directory, `quorate-${crypto.randomUUID()}.node`);
  const descriptor = openSync(path, "wx", 0o600);
  try {
    unlinkSync(path);
    writeFileSync(descriptor, content);
    return loadDescriptor(descriptor);
  } finally {
    closeSync(descriptor);
  }
}

let loadedCount = 0;

function loadDescriptor(descriptor: number): LoadedAddon {
  // Descriptors are reused, and for a path that it has seen, the dynamic linker returns the earlier
  // addon. Each addon therefore gets its own spelling of the path.
  const path = `/proc/self/fd/${"./".repeat(loadedCount)}${descriptor}`;
  const exports = dlopen(path);
  loadedCount++;
  return { path, exports };
}

function dlopen(path: string): unknown {
  const module = { exports: {} };
  process.dlopen(module, path);
  return module.exports;
}
