// Bundles the compiled sources for the package:
//
//   dist/programs/NAME.cjs    one file per program, because loading three hundred modules takes Node
//                             as long as a whole command. CommonJS, because only classic scripts
//                             have a code cache in Node 20 (see bin/load.cjs).
//   dist/programs/console.html   the page /console, with its script and style inside
//   dist/package/ENTRY.js     the modules for `import "quorate/embed"` and the like; ENTRY.cjs for
//                             `require`
//   packages/client/dist/     the same of the package `quorate-client`
//   …/types/                  their type declarations, in both forms
//   dist/programs/LICENSES.txt  those of the packages inside the programs
import { createHash } from "node:crypto";
import {
  appendFileSync,
  copyFileSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { copyDeclarations } from "./declarations.mjs";

/** The module of each program, which exports its `main`. The server's also exports `startEtcd`. */
const PROGRAMS = {
  etcd: "src/cmd/etcd/bundle",
  // A worker thread of the server, which looks for this file next to its own.
  passwords: "src/daemon/passwords/worker",
  // Contains OpenTelemetry's packages, so the server reads it only if it traces.
  tracing: "src/daemon/telemetry/tracing",
  // Contains the ASN.1 library, which is only needed to generate a certificate for --auto-tls.
  "self-cert": "src/net/tls/self-cert",
};

/**
 * Programs that scripts call hundreds of times. Loading them takes a large part of each call, so
 * they are minified completely; their stack traces then have no readable names.
 */
const COMMANDS = {
  etcdctl: "src/cmd/etcdctl/main",
  etcdutl: "src/cmd/etcdutl/main",
};

/** The modules of the package `quorate`. They import the client from its own package. */
const ENTRIES = {
  index: "src/embed/client",
  embed: "src/embed/index",
  testing: "src/embed/testing",
};

/** The module of `quorate-client`. */
const CLIENT = { index: "src/client/index" };
const CLIENT_PACKAGE = { "src/client/index": "quorate-client" };

const COMMON = {
  bundle: true,
  platform: "node",
  target: "node20",
  // The programs contain their packages. So they need no others, and a member does not look for a
  // file that the next release has replaced.
  external: ["koffi", "vitest"],
  minifySyntax: true,
  minifyWhitespace: true,
  // Node prints the whole line of an uncaught error.
  lineLimit: 120,
  logLevel: "warning",
  metafile: true,
};

/** For programs without a logger that shows call sites: see `callSites`. */
const CALL_SITE = "globalThis.callSite ??= (_, name) => name;";

const COMMON_JS = {
  ...COMMON,
  format: "cjs",
  outExtension: { ".js": ".cjs" },
  // Turn `import()` into `require()`, so that modules that a command does not need are not run.
  supported: { "dynamic-import": false },
  // CommonJS has no `import.meta`.
  define: { "import.meta.url": "importMetaUrl" },
  banner: {
    js: `const importMetaUrl = require("node:url").pathToFileURL(__filename).href;${CALL_SITE}`,
  },
};

const FUNCTION_HEAD = "(function (exports, require, module, __filename, __dirname) {";

/** Bundles the compiled sources below `root`. */
export async function bundle(root) {
  const { build } = await import("esbuild");
  const dist = join(root, "dist");
  const entriesOf = (modules) =>
    Object.entries(modules).map(([out, module]) => ({ in: join(dist, `${module}.js`), out }));
  const programs = { ...COMMON_JS, outdir: join(dist, "programs") };
  const plugins = [callSites(join(dist, "src"))];
  const inject = [join(root, "tools", "real-timers.mjs")];
  const apart = neighbours({
    "./telemetry/tracing.js": "./tracing.cjs",
    "./self-cert.js": "./self-cert.cjs",
  });
  const server = await build({
    ...programs,
    entryPoints: entriesOf(PROGRAMS),
    plugins: [apart, ...plugins],
    inject,
  });
  await build({
    ...programs,
    entryPoints: entriesOf(COMMANDS),
    plugins,
    minifyIdentifiers: true,
    // For `createRequire`, which also takes paths. Making a URL takes as long as loading a module.
    define: { "import.meta.url": "__filename" },
    // Add the function wrapper here; otherwise bin/load.cjs would have to copy the text to add it.
    banner: { js: `${FUNCTION_HEAD}${CALL_SITE}` },
    footer: { js: "})" },
  });
  for (const name of Object.keys({ ...PROGRAMS, ...COMMANDS })) {
    sign(join(dist, "programs", `${name}.cjs`));
  }
  const page = await bundlePage(build, root, join(dist, "programs"));
  const licences = licenceTexts(packagesIn(root, server, page));
  writeFileSync(join(dist, "programs", "LICENSES.txt"), licences);
  const [own, client] = [join(dist, "package"), join(root, "packages", "client", "dist")];
  for (const outdir of [own, client]) rmSync(outdir, { recursive: true, force: true });
  for (const [format, extension] of [
    [{ ...COMMON, format: "esm" }, "js"],
    [COMMON_JS, "cjs"],
  ]) {
    const plugins = [neighbours(PACKAGE_PATHS), withoutVitest(extension)];
    const common = { ...format, plugins, inject };
    await build({ ...common, entryPoints: entriesOf(CLIENT), outdir: client });
    copyDeclarations(dist, Object.values(CLIENT), join(client, "types"), extension);
    await build({ ...common, entryPoints: entriesOf(ENTRIES), outdir: own });
    const [modules, types] = [Object.values(ENTRIES), join(own, "types")];
    copyDeclarations(dist, modules, types, extension, CLIENT_PACKAGE);
  }
  copyFileSync(join(root, "LICENSE"), join(client, "LICENSE"));
  copyFileSync(join(root, "NOTICE"), join(client, "NOTICE"));
}

/** Makes one HTML file of the page's sources and its packages. Returns esbuild's result. */
async function bundlePage(build, root, outdir) {
  const folder = join(root, "src", "console", "page");
  const result = await build({
    entryPoints: [join(folder, "main.tsx"), join(folder, "style.css")],
    outdir: folder,
    write: false,
    bundle: true,
    minify: true,
    format: "iife",
    target: ["chrome120", "firefox125", "safari17.4"],
    jsx: "automatic",
    jsxImportSource: "preact",
    logLevel: "warning",
    metafile: true,
  });
  const textOf = (ending) =>
    result.outputFiles.find(({ path }) => path.endsWith(ending)).text.trim();
  const page = readFileSync(join(folder, "index.html"), "utf8")
    .replace("<style></style>", () => `<style>${textOf(".css")}</style>`)
    .replace("<script></script>", () => `<script>${textOf(".js")}</script>`);
  writeFileSync(join(outdir, "console.html"), page);
  return result;
}

/**
 * Bundles the programs for `npm run release`, the worker that hashes passwords and the page.
 * Returns the packages inside.
 */
export async function bundleStandalone(root, outdir) {
  const { build } = await import("esbuild");
  const dist = join(root, "dist");
  const result = await build({
    ...COMMON_JS,
    outdir,
    // Bun would replace `__filename` with the path on this machine.
    banner: { js: COMMON_JS.banner.js.replace("__filename", "process.execPath") },
    entryPoints: [
      { in: join(dist, "src/cmd/standalone/etcd.js"), out: "etcd" },
      { in: join(dist, "src/cmd/standalone/etcdctl.js"), out: "etcdctl" },
      { in: join(dist, "src/daemon/passwords/worker.js"), out: "passwords" },
    ],
    plugins: [callSites(join(dist, "src"))],
  });
  return packagesIn(root, result, await bundlePage(build, root, outdir));
}

/** Returns the packages of others that bundles contain, from esbuild's results. */
function packagesIn(root, ...results) {
  const inputs = results.flatMap(({ metafile }) => Object.keys(metafile.inputs));
  const paths = inputs.map((path) => /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path)?.[0]);
  return [...new Set(paths)]
    .filter((path) => path !== undefined)
    .sort()
    .map((path) => packageAt(join(root, path)));
}

/** Returns what recipients of a package have to know about it. */
export function packageAt(folder) {
  const { name, version, license } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  const file = readdirSync(folder).find((one) => /^licen[cs]e(?:\.|$)/i.test(one));
  const text = file === undefined ? "" : readFileSync(join(folder, file), "utf8").trim();
  return { name, version, license, text };
}

export function licenceTexts(packages) {
  return packages
    .map(({ name, version, license, text }) => `${name} ${version}: ${license}\n\n${text}\n`)
    .join(`\n${"-".repeat(80)}\n\n`);
}

/**
 * Appends a digest to a program. V8 accepts cached code for any source of the same length, so
 * bin/load.cjs compares the digest.
 */
function sign(path) {
  const text = readFileSync(path);
  const digest = createHash("sha256").update(text).digest("hex").slice(0, 16);
  appendFileSync(path, `//${digest}`);
}

/** Makes the entries of the package import the server and each other. */
const PACKAGE_PATHS = {
  "./start-etcd.js": "../programs/etcd.cjs",
  "../client/index.js": "quorate-client",
};

/** Makes bundles import the modules in `paths` from there, instead of each containing a copy. */
function neighbours(paths) {
  return {
    name: "neighbours",
    setup(build) {
      build.onResolve({ filter: /^\./ }, ({ path, kind }) =>
        kind !== "entry-point" && Object.hasOwn(paths, path)
          ? { path: paths[path], external: true }
          : undefined,
      );
    },
  };
}

/** vitest cannot be loaded with `require`. */
function withoutVitest(extension) {
  return {
    name: "without-vitest",
    setup(build) {
      if (extension !== "cjs") return;
      build.onLoad({ filter: /vitest-hooks\.js$/ }, () => ({
        contents: "export const vitest = undefined;",
      }));
    },
  };
}

/**
 * Adds the source position to each logging call, because log lines contain it and a bundle has lost
 * it: `log.info(…)` becomes `log[callSite("server/member.js:12", "info")](…)`.
 */
function callSites(folder) {
  const call = /(\?)?\.(debug|info|warn|error|panic|fatal)\(/g;
  return {
    name: "call-sites",
    setup(build) {
      build.onLoad({ filter: /\.js$/ }, ({ path }) => {
        if (!path.startsWith(folder)) return undefined;
        const place = path.split(/[/\\]/).slice(-2).join("/");
        const mark = (line, at) =>
          line.replace(call, (_, isOptional, name) => {
            return `${isOptional ? "?." : ""}[callSite("${place}:${at + 1}", "${name}")](`;
          });
        return { contents: readFileSync(path, "utf8").split("\n").map(mark).join("\n") };
      });
    },
  };
}
