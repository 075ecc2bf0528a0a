// The etcd release that Quorate is compatible with and reports as its version.
// docs/internals/maintaining.md explains how to move to a newer etcd release.

export const ETCD_VERSION = "3.7.5";
export const ETCD_API_VERSION = "3.7";

/** The oldest etcd that can share a cluster with Quorate. 3.4 panics on some of our log entries. */
export const MIN_PEER_VERSION = "3.5.0";

/** Our own version, which must match package.json. */
export const PRODUCT_VERSION = "0.3.0";

/** tools/bundle.ts defines this constant in each bundle. The source tree does not have it. */
declare const QUORATE_COMMIT: string;

/** The commit that was built, with ".dirty" if the sources differed from it. Empty if unknown. */
export const BUILD_COMMIT: string = typeof QUORATE_COMMIT === "undefined" ? "" : QUORATE_COMMIT;

/** The version that a member reports, such as "0.3.0+fc2c3866c", which tells builds apart. */
export const BUILD_VERSION: string =
  BUILD_COMMIT === "" ? PRODUCT_VERSION : `${PRODUCT_VERSION}+${BUILD_COMMIT}`;
