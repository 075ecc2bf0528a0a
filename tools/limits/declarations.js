// Finds the limits in a source file, and rewrites the file so that tests can change them. The
// bundles are built from the original source, so in production a limit is a plain constant.
//
// Every top-level integer constant is a limit, unless its name or value shows that it is something
// else. A new limit is therefore tested by default. Two tags in its docstring restrict that:
//
//   @fixed REASON          Tests never change it.
//   @atLeast N REASON      Tests never make it smaller than N.
//
// This file is JavaScript because the TypeScript loader imports it. Its exports are documented in
// declarations.d.ts.

/** A top-level constant whose value is arithmetic on numbers and other constants. */
const CONSTANT =
  /^(\/\*\*(?:(?!\*\/)[\s\S])*\*\/\n)?(export )?const ([A-Z][A-Z\d_]*)(?:: number)? =\s([\sA-Z\d_()*/+<>-]+);/gm;
/** A top-level buffer that is sized by a constant, and must shrink with it. */
const SCRATCH_ARRAY = /^const (\w+) = (new \w+Array\([A-Z][A-Z\d_]*\));/gm;
const CONSTANT_NAME = /\b[A-Z][A-Z\d_]*/g;
const UNITS = { KIB: "1024", MIB: "1048576" };

const anyWord = (words) => new RegExp(`(^|_)(${words.replaceAll(" ", "|")})(_|$)`);
/** Durations need no shrinking, because the simulator's time is virtual. */
const DURATION = anyWord("MS US NS SECONDS MINUTES HOURS DAYS TICKS INTERVALS TIMEOUTS? TTL");
const SCALE = anyWord("RATIO FACTOR MULTIPLE DIVISOR PERCENT KIB MIB TWO_TO");
const IDENTIFIER = anyWord(
  "TAG FIELD FLAGS? OFFSET INDEX CODE EXIT VERSION FORMAT DIGITS? ID PORT",
);
/** What something costs or occupies, as opposed to how much of it is allowed. */
const ESTIMATE = /OVERHEAD|BYTES_PER_KEY|^COST_/;
const BOUND = anyWord(
  "MAX MIN LIMIT THRESHOLD CAPACITY ALLOWANCE PER STEP ROUND BATCH CHUNK AHEAD INITIAL SHORT SMALL",
);
const QUANTITY = /_\w*(S|COUNT|SIZE|LENGTH|DEPTH|INTERVAL)$/;
/** Unless its name says otherwise, a smaller size is the width of a field in some format. */
const MIN_BUFFER_BYTES = 257;

export function hasLimits(file) {
  return (
    /^(src|packages\/client\/src)\/.*\.ts$/.test(file) &&
    !/\.test\.ts$|\/generated\/|^src\/console\//.test(file)
  );
}

function mayBeLimit(name) {
  return ![DURATION, SCALE, IDENTIFIER, ESTIMATE].some((pattern) => pattern.test(name));
}

function isLimit(name, value) {
  if (!Number.isSafeInteger(value) || value < 2 || !mayBeLimit(name)) return false;
  if (BOUND.test(name)) return true;
  return /_(BYTES|WORDS|DOUBLES)$/.test(name) ? value >= MIN_BUFFER_BYTES : QUANTITY.test(name);
}

export function findDeclarations(source) {
  return [...source.matchAll(CONSTANT)].flatMap((match) => {
    const [, docstring = "", exported = "", name, text] = match;
    const expression = text.replace(CONSTANT_NAME, (word) => UNITS[word] ?? word);
    const common = { name, expression, offset: match.index + docstring.length + exported.length };
    if (/[A-Z]/.test(expression)) return { ...common, kind: "derived" };
    if (!isLimit(name, new Function(`return (${expression})`)())) return [];
    const tag = /@(?:fixed|atLeast ([\d_]+))[\s*]*(.)/.exec(docstring);
    if (tag === null) return { ...common, kind: "shrinkable" };
    const [, minimum, startOfReason] = tag;
    if (startOfReason === "/") throw new SyntaxError(`the tag of ${name} must give a reason`);
    if (minimum === undefined) return { ...common, kind: "fixed" };
    return { ...common, kind: "shrinkable", minimum: Number(minimum.replaceAll("_", "")) };
  });
}

export function makeLimitsVariable(source, file) {
  /** @type {Array<Record<string, any>>} */
  const variables = findDeclarations(source).filter(({ kind }) => kind !== "fixed");
  for (const { 1: name, 2: expression, index: offset } of source.matchAll(SCRATCH_ARRAY)) {
    // Only scratch arrays are replaced. A table, whose name is in capitals, would lose its content.
    if (/^[a-z]/.test(name)) variables.push({ name, kind: "derived", expression, offset });
  }
  if (variables.length === 0) return source;
  let code = source;
  for (const { name, kind, minimum, expression, offset } of variables) {
    const facts = JSON.stringify({ id: `${file}:${name}`, kind, minimum });
    code =
      `${code.slice(0, offset)}let  ${code.slice(offset + "const".length)}` +
      `(globalThis.quorateLimits ??= []).push({ ...${facts}, ` +
      `compute: () => ${expression}, assign: (value) => { ${name} = value; } });\n`;
  }
  return `${code}globalThis.onQuorateLimitsAdded?.();\n`;
}
