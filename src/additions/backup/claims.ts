// Claims: the empty files through which two writers of one timeline see each other.
//
//   .claim-<cluster ID>-<member ID>-<timeline>-<number>-<random>-d<directory>-i<index>
//   .closed-<timeline>
//
// A member stores a new claim at each startup and before each full backup, and remembers the names
// in its data directory. A moved data directory remembers every claim at the destination. A copy,
// an older state of a disk or a reverted VM does not, as soon as the other one has stored a claim.
// A member that finds such a claim closes the timeline, and every member then leaves it.
//
// Everything is in the names, because members may be unable to download a file, and not every S3
// store has conditional writes. The leading dot hides the files from scripts that copy or pick
// backups.

import { backupsOf } from "./backup-files.ts";

export interface Claim {
  readonly name: string;
  /** See `ownerName`. */
  readonly owner: string;
  readonly timeline: string;
  /** Counts the owner's claims. */
  readonly number: number;
  /** The number of the newest directory of segments when the process began to write, or 0. */
  readonly directory: number;
  /** The end of its log at that time. A predecessor that has stopped has stored nothing later. */
  readonly lastIndex: number;
}

const NAME = /^\.claim-([0-9a-f]+-[0-9a-f]+)-([0-9a-f]+)-(\d+)-[0-9a-f]+-d(\d+)-i(\d+)$/;

export function claimName(claim: Omit<Claim, "name">, randomHex: string): string {
  const { owner, timeline, number, directory, lastIndex } = claim;
  return `.claim-${owner}-${timeline}-${number}-${randomHex}-d${directory}-i${lastIndex}`;
}

export function closedName(timeline: string): string {
  return `.closed-${timeline}`;
}

/** Returns the claims among `names`, oldest first. */
export function parseClaims(names: readonly string[]): Claim[] {
  const claims = names.flatMap((name) => {
    const [, owner, timeline = "", ...numbers] = NAME.exec(name) ?? [];
    const [number = 0, directory = 0, lastIndex = 0] = numbers.map(Number);
    return owner === undefined ? [] : { name, owner, timeline, number, directory, lastIndex };
  });
  return claims.sort((a, b) => a.number - b.number);
}

export function claimsOf(names: readonly string[], owner: string, timeline: string): Claim[] {
  return parseClaims(names).filter((claim) => claim.owner === owner && claim.timeline === timeline);
}

interface Writer extends Pick<Claim, "owner" | "timeline" | "lastIndex"> {
  /** The latest claims that its data directory has made, oldest first. */
  readonly known: readonly string[];
  /** "established" once a predecessor that is still running would have closed the timeline. */
  readonly phase: "starting" | "waiting" | "established";
}

/** Reports whether the destination's top level proves that the timeline has had another writer. */
export function hasRival(names: readonly string[], writer: Writer): boolean {
  const { owner, timeline, lastIndex, known, phase } = writer;
  if (names.includes(closedName(timeline))) return true;
  // A claim that precedes all known ones is one that retention has not deleted yet.
  const firstNumber = parseClaims(known)[0]?.number ?? 0;
  const claims = claimsOf(names, owner, timeline);
  if (claims.some(({ name, number }) => number >= firstNumber && !known.includes(name)))
    return true;
  if (phase === "established") return false;
  // Claims can be deleted, and the releases that put no size in a name stored none.
  return backupsOf(names, `${owner}-`, timeline).some(
    ({ base, sizeBytes }) =>
      base!.index > lastIndex && (phase === "starting" || sizeBytes === undefined),
  );
}
