/** A limit, or a constant that is computed from other constants and may therefore depend on one. */
export type Declaration = {
  readonly name: string;
  /** The source text of its value. */
  readonly expression: string;
  /** The position of its `const` keyword. */
  readonly offset: number;
} & (
  | { readonly kind: "shrinkable"; readonly minimum?: number }
  | { readonly kind: "fixed" | "derived" }
);

/** Reports whether a file, given relative to the repository, is production code. */
export function hasLimits(file: string): boolean;

/**
 * Returns the limits and derived constants of a TypeScript module, in source order.
 * @throws SyntaxError if a `@fixed` or `@atLeast` tag gives no reason
 */
export function findDeclarations(source: string): Declaration[];

/**
 * Returns `source` with its limits turned into variables, which the module registers for
 * test/support/limits.ts once it has loaded. No line or column of the original code moves.
 */
export function makeLimitsVariable(source: string, file: string): string;
