/**
 * Thrown when stored data fails a structural check or a checksum. Unlike an `InvariantError`, it
 * blames the disk rather than the code, so a member reacts by quarantining itself instead of
 * exiting (server/health/quarantine.ts).
 */
export class CorruptionError extends Error {
  override name = "CorruptionError";
  /** Set once the member is quarantined. From then on, the error is not fatal if uncaught. */
  isContained = false;
}
