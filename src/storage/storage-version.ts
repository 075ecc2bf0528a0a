// The storage schema version, which etcd has stored in the database since 3.6 and which follows the
// cluster version. Any minor version may change the schema, so a migration steps through each
// intermediate version and fails at the first unknown version.

export interface StorageVersion {
  readonly major: number;
  readonly minor: number;
}

/** The version that Quorate reads and writes. */
export const STORAGE_VERSION: StorageVersion = { major: 3, minor: 7 };
/** The minor number of the first etcd version (3.6) that records the storage version. */
export const FIRST_VERSIONED_MINOR = 6;

/** Parses a version such as "3.7.0". Returns undefined if it is malformed. */
export function parseStorageVersion(text: string): StorageVersion | undefined {
  const match = /^(\d+)\.(\d+)\.\d+/.exec(text);
  return match === null ? undefined : { major: Number(match[1]), minor: Number(match[2]) };
}

export function storageVersionText({ major, minor }: StorageVersion): string {
  return `${major}.${minor}.0`;
}

/** Returns etcd's error message if the migration is unsupported, and otherwise undefined. */
export function storageVersionProblem(
  current: StorageVersion,
  target: StorageVersion,
): string | undefined {
  const { major } = current;
  if (major !== target.major) return "changing major storage version is not supported";
  const lower = Math.min(current.minor, target.minor);
  const higher = Math.max(current.minor, target.minor);
  const steps: number[] = [];
  for (let minor = lower + 1; minor <= higher; minor++) steps.push(minor);
  if (target.minor < current.minor) steps.reverse();
  for (const minor of steps) {
    const isKnown = minor >= FIRST_VERSIONED_MINOR && minor <= STORAGE_VERSION.minor;
    if (!isKnown) return `version "${storageVersionText({ major, minor })}" is not supported`;
  }
  return undefined;
}
