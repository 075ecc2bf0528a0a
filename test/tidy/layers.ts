// Folders are layers, and a file may only import from lower ones:
//
//     base < wire < io < net < raft < storage < state < server < api < client < cmd
//
// Some may import even less. raft and state must stay pure, so that a whole cluster can run in a
// simulator. The storage engine knows nothing of etcd, and the API does not know how its requests
// arrived. Only cmd (and tests) combine net and api.

import { dirname, join } from "node:path/posix";
import { isTest, type SourceFile, type Violation, violation } from "./source-file.ts";

const LAYERS = [
  ...["base", "wire", "io", "net", "raft", "storage", "state", "server", "api", "client"],
  ...["cli", "console", "daemon", "proxy", "embed", "cmd"],
];

/** Layers that may import only themselves and these, instead of everything below. */
const NARROW: Readonly<Record<string, readonly string[]>> = {
  "src/raft/": ["base", "wire"],
  "src/storage/bolt/": ["base"],
  "src/state/": ["base", "wire", "storage"],
  "src/api/": ["base", "wire", "io", "raft", "storage", "state", "server"],
};

/** npm packages, and the folders that may import them. */
const PACKAGES: Readonly<Record<string, readonly string[]>> = {
  yaml: ["src/daemon/", "src/console/"],
  bcryptjs: ["src/daemon/passwords/"],
  "@peculiar": ["src/net/tls/self-cert.ts"],
  "pprof-format": ["src/daemon/telemetry/pprof.ts"],
  koffi: ["src/io/"],
  ws: ["src/net/gateway/"],
  diff: ["src/console/"],
  preact: ["src/console/page/"],
  "@preact": ["src/console/page/"],
  "@opentelemetry": ["src/daemon/telemetry/tracing.ts"],
};

interface Import {
  readonly specifier: string;
  readonly position: number;
  /** Type imports vanish when compiled, so they cannot form a cycle at run time. */
  readonly typeOnly: boolean;
}

// `import … from "…"`, `import "…"`, `export … from "…"` at the start of a line, and `import("…")`.
const STATEMENT =
  /^(?:import\s+(?:(?<type>type\s)?[^;"'()=]*?\bfrom\s*)?|export\s+(?<typeOut>type\s+)?(?:\*[^;"']*?|\{[^}]*\}\s*)from\s*)(["'])\s*\3|\bimport\(\s*(["'])\s*\4/gm;

/**
 * Returns static and dynamic imports. Specifiers come from the text, because strings are blank in
 * `code`.
 */
export function importsOf(file: SourceFile): Import[] {
  return [...file.code.matchAll(STATEMENT)].map((match) => {
    const end = match.index + match[0].length;
    const quoted = match[3] ?? match[4]!;
    const from = file.code.lastIndexOf(quoted, end - 2) + 1;
    const { type, typeOut } = match.groups ?? {};
    return {
      specifier: file.text.slice(from, end - 1),
      position: match.index,
      typeOnly: (type ?? typeOut) !== undefined,
    };
  });
}

export function checkImports(file: SourceFile): Violation[] {
  if (!file.path.startsWith("src/")) return [];
  return importsOf(file).flatMap((one) => {
    const what = checkImport(file.path, one.specifier);
    return what === undefined ? [] : [violation(file, one.position, what)];
  });
}

function checkImport(path: string, specifier: string): string | undefined {
  const fromTest = isTest(path);
  if (!specifier.startsWith(".")) {
    if (specifier.startsWith("node:") || fromTest) return undefined;
    const [name = ""] = specifier.split("/");
    if (PACKAGES[name]?.some((folder) => path.startsWith(folder))) return undefined;
    return `package ${specifier} may not be imported here`;
  }
  if (!specifier.endsWith(".ts")) return `${specifier} has to end with .ts`;
  const target = join(dirname(path), specifier);
  if (fromTest) return undefined;
  if (!target.startsWith("src/") || isTest(target)) return `${target} is not for programs`;
  const to = layerOf(target);
  if (to === undefined) return `${target} is in no layer`;
  return mayImport(path, target, to) ? undefined : `${layerOf(path)} may not import ${target}`;
}

function mayImport(path: string, target: string, to: string): boolean {
  const narrow = Object.keys(NARROW).find((folder) => path.startsWith(folder));
  if (narrow !== undefined) return target.startsWith(narrow) || NARROW[narrow]!.includes(to);
  return LAYERS.indexOf(to) <= LAYERS.indexOf(layerOf(path) ?? "");
}

function layerOf(path: string): string | undefined {
  const [, folder] = path.split("/");
  return LAYERS.find((layer) => layer === folder);
}

/**
 * Finds import cycles: those at run time, and those of types between folders. To understand one
 * folder of such a cycle, a reader needs the other one, and the reverse.
 */
export function checkCycles(files: readonly SourceFile[]): Violation[] {
  const isSpread = (group: string[]) => new Set(group.map((path) => dirname(path))).size > 1;
  const groups = [
    ...groupsOf(files, (one) => !one.typeOnly),
    ...groupsOf(files, () => true).filter(isSpread),
  ];
  return groups.map((group) => {
    return { path: group[0]!, line: 1, what: `these import each other: ${group.join(", ")}` };
  });
}

/** Returns the groups in which every file imports every other, if only through others (Tarjan). */
function groupsOf(files: readonly SourceFile[], counts: (one: Import) => boolean): string[][] {
  const targets = new Map(
    files.map((file) => {
      const local = importsOf(file).filter((one) => one.specifier.startsWith(".") && counts(one));
      return [file.path, local.map((one) => join(dirname(file.path), one.specifier))];
    }),
  );
  const numbers = new Map<string, number>();
  const open: string[] = [];
  const groups: string[][] = [];
  /** Returns the lowest number that the file reaches among those that are still open. */
  const visit = (path: string): number => {
    const number = numbers.size;
    numbers.set(path, number);
    open.push(path);
    let lowest = number;
    for (const target of targets.get(path) ?? []) {
      if (!numbers.has(target)) lowest = Math.min(lowest, visit(target));
      else if (open.includes(target)) lowest = Math.min(lowest, numbers.get(target)!);
    }
    if (lowest < number) return lowest;
    const group = open.splice(open.indexOf(path));
    if (group.length > 1) groups.push(group);
    return number;
  };
  for (const path of targets.keys()) if (!numbers.has(path)) visit(path);
  return groups;
}
