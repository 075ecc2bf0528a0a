/**
 * Thrown when stored data fails a structural check or a checksum. Unlike an `InvariantError`, it
 * indicates a disk problem rather than a bug, so the member does not exit. Instead it quarantines
 * itself: it stops serving clients until it has fetched a healthy database from a peer
 * (server/integrity/quarantine.ts).
 */
export class CorruptionError extends Error {
  override name = "CorruptionError";
  /** Set once the member is quarantined. From then on, the error is not fatal if uncaught. */
  isContained = false;
}
