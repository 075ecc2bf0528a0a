// Computes the CRCs of long inputs with the CPU's instructions for them, through a native addon.

import { setNativeCrc32 } from "../base/crc32.ts";
import { type NativeCrc, setNativeCrc32c } from "../base/crc32c.ts";
import { loadAddon } from "./addons.ts";

/**
 * By default, the addon's allocator starts with a transparent huge page, which costs 2 MB although
 * we allocate nothing there. It reads its options from the environment when it is loaded.
 */
const ALLOCATOR_OPTION = "MIMALLOC_EAGER_COMMIT";

/**
 * Makes this thread use the addon. Returns false if the host cannot load it, in which case the
 * results stay the same and take longer. See `loadAddon` for `fallbackDir`.
 */
export function useHardwareCrcs(fallbackDir?: string): boolean {
  const isOptionSet = ALLOCATOR_OPTION in process.env;
  process.env[ALLOCATOR_OPTION] ??= "0";
  try {
    const addon = loadAddon("crc32", fallbackDir) as Record<"crc32" | "crc32c", NativeCrc>;
    setNativeCrc32(addon.crc32);
    setNativeCrc32c(addon.crc32c);
    return true;
  } catch {
    return false;
  } finally {
    if (!isOptionSet) delete process.env[ALLOCATOR_OPTION];
  }
}
