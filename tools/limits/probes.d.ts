/**
 * Returns the checks of limits in a JavaScript module, each with the IDs of the constants that it
 * involves. `file` is relative to the repository.
 */
export function findChecks(code: string, file: string): { readonly ids: readonly string[] }[];

/** Returns `code` with a probe around each check. Lines do not move. */
export function addProbes(code: string, file: string): string;
