// The wire format of `POST /quorate/leases`, which renews many leases in one round trip. An etcd
// member responds to this path with 404. It supports only `POST /leases`, which renews one lease.
//
//   request    lease IDs
//   response   for each ID: its TTL in seconds, 0 if the lease does not exist, or RETRY_SENTINEL
//
// All numbers are signed 64-bit little-endian integers.

export const RENEWAL_BATCH_PATH = "/quorate/leases";
/** Maximum number of leases per request. The leader renews a full batch in about a millisecond. */
export const MAX_RENEWAL_BATCH_SIZE = 1024;
/**
 * Sent in place of a TTL if the renewal should be retried, because the leader could not complete it
 * in time or is no longer the leader.
 */
export const RETRY_SENTINEL = -1n;

const NUMBER_BYTES = 8;

export function encodeRenewalBatch(numbers: readonly bigint[]): Uint8Array {
  const bytes = new Uint8Array(NUMBER_BYTES * numbers.length);
  const view = new DataView(bytes.buffer);
  for (const [at, number] of numbers.entries()) view.setBigInt64(NUMBER_BYTES * at, number, true);
  return bytes;
}

/** Returns undefined unless `bytes` holds between 1 and `MAX_RENEWAL_BATCH_SIZE` numbers. */
export function decodeRenewalBatch(bytes: Uint8Array): bigint[] | undefined {
  const length = bytes.length / NUMBER_BYTES;
  if (!Number.isInteger(length) || length < 1 || length > MAX_RENEWAL_BATCH_SIZE) return undefined;
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  return Array.from({ length }, (_, at) => view.getBigInt64(NUMBER_BYTES * at, true));
}
