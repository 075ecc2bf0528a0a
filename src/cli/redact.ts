// Redacts passwords from command lines before they appear in logs, /debug/vars or the process list.

/** Matches the flags whose value is a password. */
const PASSWORD_FLAG = /^(--?[\w-]*password)(=.*)?$/s;
/** Matches `NAME:PASSWORD`, either alone or after a flag such as `--user=`. */
const USER_CREDENTIAL = /^(--?(?:[\w-]*-)?user=)?([^:]*):.+$/s;
/** A positional credential, as in `etcdctl user add NAME:PASSWORD`. */
const POSITIONAL_CREDENTIAL = /^([^-:][^:]*):.+$/s;
/** The password in a URL, as in `https://NAME:PASSWORD@host`. */
const URL_PASSWORD = /(:\/\/[^\s/:@]*):[^\s/@]+@/g;

/** Returns a copy of the command line with every password replaced by `***`. */
export function redactSecrets(words: readonly string[]): string[] {
  const redacted = redactCredentialArgs(words);
  return redacted.map((word) =>
    word.includes("@") ? word.replace(URL_PASSWORD, "$1:***@") : word,
  );
}

/**
 * Formats an unrecognized environment variable as `NAME=***`. Its value is redacted because it may
 * be a password, such as the `ETCD_ROOT_PASSWORD` that some container images use.
 */
export function redactVariable(name: string, value: string | undefined): string {
  const isPublic = value === undefined || value === "" || name === "ETCDCTL_API";
  return `${name}=${isPublic ? (value ?? "") : "***"}`;
}

/** Redacts passwords in flags and in `NAME:PASSWORD` arguments. The caller handles URLs. */
function redactCredentialArgs(words: readonly string[]): string[] {
  // Most command lines have no secrets, and compiling the regular expressions takes a millisecond.
  if (!words.some((word) => word.includes("password") || word.includes("user"))) return [...words];
  const isUserAddAt = (at: number): boolean => words[at] === "user" && words[at + 1] === "add";
  const userAddArgsAt = words.findIndex((_, at) => isUserAddAt(at - 2));
  return words.map((word, at) => {
    const previousWord = words[at - 1] ?? "";
    if (PASSWORD_FLAG.test(previousWord) && !previousWord.includes("=")) return "***";
    const [, flag, value] = PASSWORD_FLAG.exec(word) ?? [];
    if (flag !== undefined) return value === undefined || value === "=" ? word : `${flag}=***`;
    if (userAddArgsAt >= 0 && at >= userAddArgsAt && POSITIONAL_CREDENTIAL.test(word))
      return word.replace(POSITIONAL_CREDENTIAL, "$1:***");
    // What remains to redact is the value in `--user=VALUE` or `--user VALUE`.
    if (!/^--?(?:[\w-]*-)?user(?:=|$)/.test(word.includes("=") ? word : previousWord)) return word;
    return word.replace(USER_CREDENTIAL, "$1$2:***");
  });
}
