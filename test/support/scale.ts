// How much the tests compare with etcd. CI has 15 minutes, so by default it runs the pairings of
// each kind that differ most. `QUORATE_COMPAT=all` runs everything, before a release.

const IS_ALL = process.env["QUORATE_COMPAT"] === "all";

/** Returns the first `usual` items, or all of them with QUORATE_COMPAT=all. */
export function extent<T>(all: readonly T[], usual: number): readonly T[] {
  return IS_ALL ? all : all.slice(0, usual);
}

/** Returns how many operations or rounds to run. */
export function amount(usual: number, all: number): number {
  return IS_ALL ? all : usual;
}
