// Finds nonstandard terms in code, comments and documentation, and suggests the standard term.
//
// A term belongs here only if it is wrong in every context, so that the check needs no suppression
// comments. Words such as "turn", "room" or "answer" are sometimes right, and are left to review.

import type { TextFile } from "../support/repository.ts";
import { report } from "./references.ts";

type Rule = readonly [pattern: string, replacement: string, example: string];

/** Patterns match whole words in any case, including the words of identifiers and flags. */
export const RULES: readonly Rule[] = [
  ["self care", "auto-maintenance", "--self-care"],
  ["strangers?", "unauthenticated client", "a stranger's bytes"],
  ["wild clients?", "runaway client", "a wild client"],
  ["useless members?", "unhealthy member", "a useless member"],
  ["lost majority", "quorum loss", "after a lost majority"],
  ["restrain(?:s|ed|t)?", "throttle", "restrains a client"],
  ["(?:wins?|won) (?:space|bytes)", "reclaim", "wonBytes"],
  ["in sight", "projected", "a limit is in sight"],
  ["on trial", "test restore, dry run", "a start on trial"],
  ["ended by the system", "killed, OOM-killed", "is ended by the system"],
  ["at (?:a|each|every) start", "at startup", "read at each start"],
  ["(?:a later|the next) turn", "event-loop iteration", "runs in a later turn"],
  ["below (?:a|the|this) prefix", "under the prefix", "keys below a prefix"],
  ["the present (?:one|rate)", "the current", "at the present rate"],
  ["older spellings?", "legacy command, alias", "an older spelling"],
  ["(?:goes|went) on", "continue, resume", "the member goes on"],
  ["also when", "even when", "also when it fails"],
  ["some (?:seconds|minutes|hours)", "a few", "takes some seconds"],
  ["somebody|whoever", "the actor: client, operator, follower", "whoever calls it"],
  // ENHANCE_YOUR_CALM is an HTTP/2 error code.
  ["(?<!your.)calm", "idle, low load", "CALM_MS"],
  ["patience", "timeout", "patienceMs"],
  ["wish(?:es)?", "options", "WalWish"],
  ["duties", "services", "ClusterDuties"],
  ["mend(?:s|ed|ing)?", "fix, repair", "mends the log"],
  ["stor(?:y|ies)", "end-to-end test, scenario", "the story fails"],
  ["bad days?", "failures, edge cases", "bad-days"],
  ["for ever", "forever", "waits for ever"],
  ["(?:author|normal|recogn|initial|serial)is(?:e[drs]?|ing|ation)", "-ize", "Authoriser"],
  ["(?:behavi|col|neighb)ours?|centred?|misspelt", "American spelling", "its neighbour"],
];

/** Separates words: a hyphen, an underscore, or whitespace, which may continue a comment. */
const SEPARATOR = String.raw`(?:[-_]|\s+(?:(?://|\*|#) +)?)`;

/** One capture group per rule, so that a single pass checks all of them. */
const GROUPS = RULES.map(([pattern]) => `(${pattern.replaceAll(" ", SEPARATOR)})`);
const TERMS = new RegExp(`(?<![a-z])(?:${GROUPS.join("|")})(?![a-z])`, "gi");

/** Returns one "path:line: message" string per nonstandard term. */
export function checkTerms({ path, text }: TextFile): string[] {
  const words = text.replace(/([a-z])([A-Z])/g, "$1 $2");
  return report({ path, text: words }, TERMS, ([term, ...groups]) => {
    const [, replacement] = RULES[groups.findIndex((group) => group !== undefined)]!;
    return `"${term.replace(/\s+/g, " ")}" is not a standard term; use: ${replacement}`;
  });
}
