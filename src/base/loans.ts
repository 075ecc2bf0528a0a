// Makes it an error in tests to use bytes after their loan has ended.
//
// Requests and pooled buffers are lent: their memory is reused once the borrower has returned. Code
// that keeps a view of such bytes usually works, and under load reads another client's data. Tests
// therefore overwrite the bytes at the end of every loan, so that the mistake fails the first time.

/** Defined only in the release executable (tools/bundle.ts), which never overwrites. */
declare const QUORATE_IS_EXECUTABLE: true;

export const OVERWRITES_LOANS: boolean =
  typeof QUORATE_IS_EXECUTABLE === "undefined" && process.env["QUORATE_TEST_OVERWRITE"] === "1";

/** As protobuf, a run of these is an endless varint, which no decoder accepts. */
const OVERWRITE_BYTE = 0xdb;

/** Declares that the borrowers of `bytes[0, end)` must no longer read them. */
export function endLoan(bytes: Uint8Array, end: number = bytes.length): void {
  if (OVERWRITES_LOANS) bytes.fill(OVERWRITE_BYTE, 0, end);
}
