// Produces the type declarations of the npm packages.
//
// esbuild cannot process declarations, and the declaration bundlers need a compiler API that
// TypeScript 7 does not have. So tsc emits one file per module, and we copy the reachable ones.

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { ROOT } from "../paths.ts";
import { run } from "../run.ts";

const EMITTED = join(ROOT, "dist", "declarations");

/** The specifier of a relative import or re-export, including `import("./a.ts").B`. */
const RELATIVE_SPECIFIER = /(?<=(?:\bfrom|\bimport\()\s*")\.{1,2}\/[^"]+\.ts(?=")/g;
/** An import or re-export of names, as tsc prints it. Captures the names and the specifier. */
const NAMED_BINDINGS = /^(?:import|export) (?:type )?\{ (.*) \} from "(.*)";\n/gm;
/** Matches the declarations of generated codec functions, which no package exports. */
const CODEC_FUNCTION = /^(?:\/\*\* [^\n]* \*\/\n)?export declare function [^;]*;\n/gm;
/** This marker makes a class nominally typed, which would keep users from faking it in tests. */
const PRIVATE_MARKER = /^ *#private;\n/gm;

/** Emits declarations for the entry points and everything they import, without checking types. */
export function emitDeclarations(entryPoints: readonly string[]): void {
  rmSync(EMITTED, { recursive: true, force: true });
  mkdirSync(EMITTED, { recursive: true });
  const config = {
    extends: join(ROOT, "tsconfig.json"),
    compilerOptions: {
      noEmit: false,
      noCheck: true,
      incremental: false,
      tsBuildInfoFile: null,
      emitDeclarationOnly: true,
      outDir: ".",
    },
    files: entryPoints.map((file) => join(ROOT, file)),
    include: [],
  };
  writeFileSync(join(EMITTED, "tsconfig.json"), JSON.stringify(config));
  run(process.execPath, [join(ROOT, "node_modules/typescript/bin/tsc"), "-p", EMITTED]);
}

/**
 * Removes the names from the emitted declarations of `barrel` that no declaration in
 * `importerFolder` imports. Otherwise a package would ship the types of modules that only its
 * implementation uses.
 */
export function trimReexports(barrel: string, importerFolder: string): void {
  // tsc keeps a trailing comma.
  const split = (bindings: string): string[] => bindings.replace(/,$/, "").split(", ");
  const nameOf = (binding: string): string => binding.replace(/^type | as .*/g, "");
  const used = new Set<string>();
  for (const name of readdirSync(join(EMITTED, importerFolder))) {
    const text = readFileSync(join(EMITTED, importerFolder, name), "utf8");
    for (const [, bindings, specifier] of text.matchAll(NAMED_BINDINGS)) {
      if (join(importerFolder, specifier!) !== barrel) continue;
      for (const binding of split(bindings!)) used.add(nameOf(binding));
    }
  }
  const path = join(EMITTED, barrel.replace(/\.ts$/, ".d.ts"));
  const trimStatement = (statement: string, bindings: string): string => {
    const kept = split(bindings).filter((binding) => used.has(nameOf(binding)));
    return kept.length === 0 ? "" : statement.replace(bindings, kept.join(", "));
  };
  writeFileSync(path, readFileSync(path, "utf8").replace(NAMED_BINDINGS, trimStatement));
}

/**
 * Copies the declarations that the entry points need to `outdir`, once for `import` and once
 * for `require`. `packages` maps source files to the package that provides them instead.
 */
export function copyDeclarations(
  entryPoints: readonly string[],
  outdir: string,
  packages: Readonly<Record<string, string>> = {},
): void {
  // Iteration also visits the files that are added along the way.
  const files = new Set(entryPoints);
  for (const file of files) {
    const stem = file.replace(/\.ts$/, "");
    let text = readFileSync(join(EMITTED, `${stem}.d.ts`), "utf8").replace(PRIVATE_MARKER, "");
    if (file.includes("/generated/")) text = text.replace(CODEC_FUNCTION, "");
    mkdirSync(dirname(join(outdir, file)), { recursive: true });
    for (const [declaration, runtime] of [
      [".d.ts", ".js"],
      [".d.cts", ".cjs"],
    ] as const) {
      const rewritten = text.replace(RELATIVE_SPECIFIER, (specifier) => {
        const imported = join(dirname(file), specifier);
        if (packages[imported] !== undefined) return packages[imported];
        files.add(imported);
        return specifier.replace(/\.ts$/, runtime);
      });
      writeFileSync(join(outdir, stem + declaration), rewritten);
    }
  }
}
