// The seed for all tests that use randomness, including every fast-check property.

/** Fixed by default, so that no run fails by chance. The nightly run sets a fresh one. */
export const SEED: number = Number(process.env["QUORATE_TEST_SEED"] ?? 1);
