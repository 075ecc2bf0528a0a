// Checks that a shell block stops at its first error when it is pasted into an interactive bash.
// Such a shell continues after a failed command, and `set -e` would close it instead.
//
// The rule: unless a block only reads or defines things, it is a single `&&` chain. So is the body
// of each loop and conditional in it. The bodies of functions are not checked.

/** The commands that change nothing but the shell's variables. Any other is assumed to write. */
const READ_ONLY = RegExp(
  `^(?:${[
    "|export|\\.|\\[|true|echo|sleep|ls|df|du|grep|curl|journalctl|openssl x509 -noout",
    "crictl (?:ps|logs)|systemctl (?:status|show|cat)",
    "etcdctl (?:status|get|du|top|history|auto-maintenance|endpoint|\\w+ list|reclaim --dry-run)",
    "etcdutl (?:doctor|backup list)",
  ].join("|")})(?: |$)`,
);

const FUNCTION = /^\w+\(\) [{(](?: .*; \}|\n[\s\S]*?\n[})])/gm;

/** Returns the reason why `block` could continue after an error, or undefined if it cannot. */
export function checkShellBlock(block: string): string | undefined {
  const code = simplify(block).replace(FUNCTION, "function=defined");
  return isReadOnly(code) ? undefined : checkChain(code);
}

/** Removes the text that has no control flow, and joins continued lines. */
function simplify(block: string): string {
  return block
    .replace(/<<'?(\w+)'?(.*\n)[\s\S]*?^ *\1\n/gm, "$2")
    .replace(/'[^']*'|"(?:\\.|[^"\\])*"|\$\{.*?\}|(?<!\S)#.*/g, (text) =>
      text.startsWith("#") ? "" : "_",
    )
    .replace(/\$\([^()]*\)/g, "_")
    .replace(/(?:\\|(?<=&&|\|)) *\n\s*/g, " ")
    .replace(/^ +| +$/gm, "");
}

function isReadOnly(code: string): boolean {
  if (/> *(?!&|\/dev\/null)\S/.test(code)) return false;
  const syntax = /^(?:(?:until|do|done|for .*|\w+=\S*)(?: +|$))*(?:bin\/|\.\/)?/;
  const commands = code.split(/\n|;|&&|\|\|?/);
  return commands.every((command) => READ_ONLY.test(command.trim().replace(syntax, "")));
}

function checkChain(code: string): string | undefined {
  const line = code
    .trim()
    // These separators belong to a compound command, or follow a background job.
    .replace(/[;\s]+(?=(?:do|done|then|else|elif|fi|esac)\b|[})])/g, " ")
    .replace(/(?<=\b(?:do|then|else|in)|[{(&]|;;)\n/g, " ")
    .replace(/;;/g, "")
    // The braces keep `||` from also handling the errors of the earlier commands.
    .replace(/\{ [^{}\n;]*\|\|[^{}]*\}/g, "_")
    // A loop's status is that of its last iteration, so only a retry loop needs no explicit exit.
    .replace(
      /\bdo sleep \d+ done|\|\| return done|\|\| exit done[^()\n;&]*\)|\|\| break done$/g,
      "",
    );
  const unchained = /.*?(?=[;\n])/.exec(line);
  if (unchained !== null) return `no && after: ${unchained[0].split("&&").at(-1)!.trim()}`;
  if (/\b(?:done|exit)\b/.test(line)) return "write loops as (for ...; do ... || exit; done)";
  if (line.includes("||")) return "|| also handles the errors before it, so write { a || b; }";
  return undefined;
}
