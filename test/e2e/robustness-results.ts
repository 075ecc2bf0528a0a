// Reads the output of etcd's robustness tests, for robustness.ts.

/** The log lines that report a test's result and the reason for a failure. */
export const RESULT_LINE: RegExp = /^\s*--- |^\s+(main_test|traffic)\.go:|^panic: /;

/**
 * Reports whether the only failures in `log` come from a flaw in the tests' comparison of WALs.
 *
 * Each member of a new cluster writes the first entries itself. etcd 3.6 encodes their ID of 0,
 * whereas etcd 3.7 and Quorate omit it. The tests compare the bytes and follow the majority. Once
 * `MemberReplace` has wiped one member of a mixed cluster, there can be a tie. They then report a
 * mismatch, and check linearizability but not the watch events.
 */
export function failsOnlyOnBootstrapEncoding(log: string): boolean {
  const failed = [...log.matchAll(/^ *--- FAIL: (\S+)/gm)].map(([, name]) => `${name}/`);
  const replacements = failed.filter((name) => name.endsWith("/MemberReplace/"));
  const reasons = log.split("\n").filter((line) => RESULT_LINE.test(line) && !/^ *--- /.test(line));
  const ties = log.match(
    /mismatching entries on raft index 1,.*\n.*\n.*\n\s*[-+]\s+"\\b\\x00",$/gm,
  );
  return (
    ties?.length === reasons.length &&
    ties.length === replacements.length &&
    failed.every((name) => replacements.some((replacement) => replacement.startsWith(name)))
  );
}
