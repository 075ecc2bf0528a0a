// Copies the type declarations that an entry of the package imports, directly or not. For `require`
// there is a second copy of each file with the extensions of CommonJS.
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";

/** Matches relative imports and re-exports, also in the form `import("./a.ts").B`. */
const IMPORT = /((?:\bfrom|\bimport\()\s*")(\.{1,2}\/[^"]+)\.ts(")/g;

/** Matches the functions of generated codecs, which no package exports. */
const CODECS = /^(?:\/\*\* [^\n]* \*\/\n)?export declare function [^;]*;\n/gm;

/**
 * Matches the mark of a class with private fields. Without it an object with the same methods has
 * the type of the class, so tests can fake a store.
 */
const PRIVATE = /^ *#private;\n/gm;

/**
 * `extension` is "js" or "cjs". `packages` has the modules that other packages export, with the
 * names of these packages.
 */
export function copyDeclarations(dist, modules, target, extension, packages = {}) {
  const seen = new Set();
  const copy = (module) => {
    if (seen.has(module)) return;
    seen.add(module);
    const declared = readFileSync(join(dist, `${module}.d.ts`), "utf8").replace(PRIVATE, "");
    const text = module.includes("/generated/") ? declared.replace(CODECS, "") : declared;
    const out = join(target, `${module}.d.${extension === "js" ? "ts" : "cts"}`);
    mkdirSync(dirname(out), { recursive: true });
    const rename = (_, before, path, after) => {
      const imported = join(dirname(module), path);
      if (!Object.hasOwn(packages, imported)) copy(imported);
      return `${before}${packages[imported] ?? `${path}.${extension}`}${after}`;
    };
    writeFileSync(out, text.replace(IMPORT, rename));
  };
  for (const module of modules) copy(module);
}
