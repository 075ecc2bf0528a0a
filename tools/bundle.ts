// Bundles the TypeScript sources with esbuild.
//
//   dist/programs/NAME.cjs      One file per binary, because loading 300 modules takes Node.js as
//                               long as a whole etcdctl command. CommonJS, because Node.js 20 has a
//                               code cache only for classic scripts (see bin/load.cjs).
//   dist/programs/console.html  The web console, with its script and style inlined
//   dist/programs/LICENSES.txt  The licenses of the bundled packages
//   dist/package/               The entry points of the `quorate` package, as ESM and CommonJS
//   packages/client/dist/       The same for `quorate-client`

import { createHash } from "node:crypto";
import { copyFileSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { isBuiltin } from "node:module";
import { basename, dirname, join } from "node:path";
import { type BuildOptions, build, type Metafile, type Plugin } from "esbuild";
import { commitOf } from "./bundle/commit.ts";
import { copyDeclarations, emitDeclarations, trimReexports } from "./bundle/declarations.ts";
import { bundledPackages, formatLicenses, type PackageInfo } from "./bundle/licenses.ts";
import { lineTableStatement } from "./bundle/line-table.ts";
import { ROOT } from "./paths.ts";

/** Source files by output name. */
type EntryPoints = Readonly<Record<string, string>>;

/** The binaries load these on demand, because they have large dependencies. */
const LAZY_MODULES: EntryPoints = {
  "backup-destination": "src/daemon/backup/destination.ts",
  "self-cert": "src/net/tls/self-cert.ts",
  tracing: "src/daemon/telemetry/tracing.ts",
};

/**
 * The release executable also leaves out these libraries, because a member holds the compiled code
 * of its whole bundle in memory. The other builds do not, because a member may first need one after
 * an upgrade has replaced the files.
 */
const EMBEDDED_LAZY_MODULES: EntryPoints = {
  ...LAZY_MODULES,
  "dns-message": "src/net/dns-message.ts",
  "websocket-server": "src/net/gateway/websocket-server.ts",
  yaml: "src/cli/yaml.ts",
};

/** The worker threads of the server, which looks for them next to its own bundle. */
const WORKERS: EntryPoints = {
  "backup-worker": "src/daemon/backup/worker.ts",
  "bulk-worker": "src/daemon/bulk/worker.ts",
  passwords: "src/daemon/passwords/worker.ts",
};

const SERVER: EntryPoints = {
  etcd: "src/cmd/etcd/bundle.ts",
  ...LAZY_MODULES,
};

const COMMAND_LINE_TOOLS: EntryPoints = {
  etcdctl: "src/cmd/etcdctl/main.ts",
  etcdutl: "src/cmd/etcdutl/main.ts",
};

const STANDALONE: EntryPoints = {
  loader: "src/cmd/standalone/loader.ts",
  etcd: "src/cmd/standalone/etcd.ts",
  etcdctl: "src/cmd/standalone/etcdctl.ts",
  etcdutl: "src/cmd/standalone/etcdutl.ts",
  ...EMBEDDED_LAZY_MODULES,
};

/** The release executable embeds these bundles as assets, and loads each of them on first use. */
export const ON_DEMAND_BUNDLES: readonly string[] = Object.keys({
  ...EMBEDDED_LAZY_MODULES,
  ...WORKERS,
}).map((name) => `${name}.cjs`);

const SERVER_PACKAGE: EntryPoints = {
  index: "src/embed/client.ts",
  embed: "src/embed/index.ts",
  testing: "src/embed/testing.ts",
};

const CLIENT_INDEX = "packages/client/src/index.ts";
const CLIENT_CORE = "src/client/index.ts";

/**
 * Our dependencies try to load these. Node.js would search all parents of the bundle's folder, or
 * in a worker, of the working directory, and another user may be able to write to one of them.
 */
const UNUSED_OPTIONAL_PACKAGES = ["bufferutil", "kerberos", "supports-color", "utf-8-validate"];

const ESM: BuildOptions = {
  absWorkingDir: ROOT,
  bundle: true,
  platform: "node",
  target: "node20",
  format: "esm",
  // All other dependencies are bundled, so a running member never loads a file from node_modules
  // that an upgrade has replaced.
  external: ["koffi", "vitest"],
  alias: Object.fromEntries(
    UNUSED_OPTIONAL_PACKAGES.map((name) => [name, "./tools/bundle/missing-module.cjs"]),
  ),
  define: { QUORATE_COMMIT: JSON.stringify(commitOf(ROOT)) },
  minifySyntax: true,
  minifyWhitespace: true,
  // Node.js prints the entire source line of an uncaught error.
  lineLimit: 120,
  logLevel: "warning",
};

/** CommonJS has no `import.meta`. `path` is an expression for the bundle's location. */
const declareModuleUrl = (path: string): string =>
  `const importMetaUrl = require("node:url").pathToFileURL(${path}).href;`;

const COMMON_JS: BuildOptions = {
  ...ESM,
  format: "cjs",
  outExtension: { ".js": ".cjs" },
  // Compile `import()` to `require()`, which still evaluates a module only when it is needed.
  supported: { "dynamic-import": false },
  define: { ...ESM.define, "import.meta.url": "importMetaUrl", QUORATE_BUNDLE_DIR: "__dirname" },
  banner: { js: declareModuleUrl("__filename") },
};

const REAL_TIMERS = ["./tools/bundle/real-timers.ts"];

/** Builds everything that bin/ and the two npm packages need. */
export async function bundleAll(): Promise<void> {
  await Promise.all([bundleBinaries(join(ROOT, "dist", "programs")), bundlePackages()]);
}

/** Builds the inputs of the release executable in `outdir`. Returns the bundled packages. */
export async function bundleStandalone(outdir: string): Promise<PackageInfo[]> {
  const options = {
    ...COMMON_JS,
    outdir,
    // An embedded bundle has no file of its own.
    banner: { js: declareModuleUrl("process.execPath") },
    define: { ...COMMON_JS.define, QUORATE_BUNDLE_DIR: '""', QUORATE_IS_EXECUTABLE: "true" },
  };
  const plugins = [externalizeLazyModules(EMBEDDED_LAZY_MODULES)];
  const programs = bundleScripts({ ...options, entryPoints: STANDALONE, plugins });
  const workers = bundleScripts({ ...options, entryPoints: WORKERS });
  return bundledPackages(await Promise.all([programs, workers, bundleConsole(outdir)]));
}

async function bundleBinaries(outdir: string): Promise<void> {
  const plugins = [externalizeLazyModules(LAZY_MODULES)];
  const server = bundleScripts({
    ...COMMON_JS,
    outdir,
    entryPoints: SERVER,
    inject: REAL_TIMERS,
    plugins,
  });
  // A worker is evaluated from a string, so it cannot load a sibling file.
  const workers = bundleScripts({ ...COMMON_JS, outdir, entryPoints: WORKERS });
  // Scripts call these hundreds of times, so they are tuned for startup time.
  const commandLineTools = bundleScripts({
    ...COMMON_JS,
    outdir,
    entryPoints: COMMAND_LINE_TOOLS,
    plugins,
    minifyIdentifiers: true,
    sourcemap: false,
    // `createRequire` also accepts a path, and building a URL takes as long as loading a module.
    define: { ...COMMON_JS.define, "import.meta.url": "__filename" },
    // With the module wrapper in place, bin/load.cjs does not have to copy the source to add it.
    banner: { js: "(function (exports, require, module, __filename, __dirname) {" },
    footer: { js: "})" },
  });
  const metafiles = await Promise.all([server, workers, commandLineTools, bundleConsole(outdir)]);
  writeFileSync(join(outdir, "LICENSES.txt"), formatLicenses(bundledPackages(metafiles)));
}

/**
 * Writes each bundle with its line table (unless `sourcemap` is false) and a digest.
 * bin/load.cjs uses the digest to detect a stale code cache, because V8 accepts cached code for any
 * source of equal length.
 */
async function bundleScripts(options: BuildOptions): Promise<Metafile> {
  const { outputFiles, metafile } = await build({
    sourcemap: "external",
    ...options,
    // Shorter lines would compress worse and enlarge the line table.
    lineLimit: 400,
    sourcesContent: false,
    metafile: true,
    write: false,
  });
  for (const { path } of Object.values(metafile.outputs).flatMap(({ imports }) => imports)) {
    if (isBuiltin(path) || path.startsWith("./")) continue;
    throw new Error(`a bundle would search for ${path}: add it to UNUSED_OPTIONAL_PACKAGES`);
  }
  mkdirSync(options.outdir!, { recursive: true });
  for (const { path, text } of outputFiles.filter((file) => file.path.endsWith(".cjs"))) {
    const sourceMap = outputFiles.find((file) => file.path === `${path}.map`)?.text;
    // The table comes first, because a bundle may log while it is being evaluated. It shares the
    // banner's line, so no position changes.
    const script = sourceMap === undefined ? text : lineTableStatement(path, sourceMap) + text;
    const digest = createHash("sha256").update(script).digest("hex").slice(0, 16);
    writeFileSync(path, `${script}\n//${digest}`);
  }
  return metafile;
}

async function bundleConsole(outdir: string): Promise<Metafile> {
  const folder = join(ROOT, "src", "console", "page");
  const { outputFiles, metafile } = await build({
    absWorkingDir: ROOT,
    entryPoints: [join(folder, "main.tsx"), join(folder, "style.css")],
    outdir,
    write: false,
    bundle: true,
    minify: true,
    format: "iife",
    target: ["chrome120", "firefox125", "safari17.4"],
    logLevel: "warning",
    metafile: true,
  });
  const output = (name: string): string =>
    outputFiles.find(({ path }) => basename(path) === name)!.text.trim();
  const page = readFileSync(join(folder, "index.html"), "utf8")
    .replace("<style></style>", () => `<style>${output("style.css")}</style>`)
    .replace("<script></script>", () => `<script>${output("main.js")}</script>`);
  mkdirSync(outdir, { recursive: true });
  writeFileSync(join(outdir, "console.html"), page);
  return metafile;
}

async function bundlePackages(): Promise<void> {
  const serverDir = join(ROOT, "dist", "package");
  const clientDir = join(ROOT, "packages", "client", "dist");
  for (const folder of [serverDir, clientDir]) rmSync(folder, { recursive: true, force: true });
  // `quorate` shares the client with `quorate-client` and the server with bin/etcd.
  const clientPackage = { [CLIENT_INDEX]: "quorate-client" };
  const shared = externalize({
    ...clientPackage,
    "src/embed/start-etcd.ts": "../programs/etcd.cjs",
  });
  const alias = { ...ESM.alias, buffer: "./tools/bundle/buffer-module.cjs" };
  for (const format of [
    { ...ESM, alias, inject: REAL_TIMERS, plugins: [shared] },
    { ...COMMON_JS, inject: REAL_TIMERS, plugins: [shared, omitVitest] },
  ]) {
    const entryPoints = { index: CLIENT_INDEX };
    const { metafile } = await build({ ...format, entryPoints, outdir: clientDir, metafile: true });
    writeFileSync(join(clientDir, "LICENSES.txt"), formatLicenses(bundledPackages([metafile])));
    await build({ ...format, entryPoints: SERVER_PACKAGE, outdir: serverDir });
  }
  emitDeclarations([CLIENT_INDEX, ...Object.values(SERVER_PACKAGE)]);
  trimReexports(CLIENT_CORE, dirname(CLIENT_INDEX));
  copyDeclarations([CLIENT_INDEX], join(clientDir, "types"));
  copyDeclarations(Object.values(SERVER_PACKAGE), join(serverDir, "types"), clientPackage);
  for (const name of ["LICENSE", "NOTICE"]) copyFileSync(join(ROOT, name), join(clientDir, name));
}

function externalizeLazyModules(modules: EntryPoints): Plugin {
  const lazyModules = Object.entries(modules).map(([name, file]) => [file, `./${name}.cjs`]);
  return externalize(Object.fromEntries(lazyModules));
}

/** Leaves source files out of a bundle. `specifiers` maps each to what is imported instead. */
function externalize(specifiers: Readonly<Record<string, string>>): Plugin {
  const byPath = new Map(Object.entries(specifiers).map(([file, to]) => [join(ROOT, file), to]));
  // Every match is a round trip from esbuild to this process, so the filter is narrow.
  const filter = new RegExp(
    Object.keys(specifiers)
      .map((file) => `/${basename(file)}$`)
      .join("|"),
  );
  return {
    name: "externalize",
    setup({ onResolve }) {
      onResolve({ filter }, ({ path, resolveDir, kind }) => {
        const specifier = kind === "entry-point" ? undefined : byPath.get(join(resolveDir, path));
        return specifier === undefined ? undefined : { path: specifier, external: true };
      });
    },
  };
}

/** Vitest can only be imported with a top-level `await`, which CommonJS lacks. */
const omitVitest: Plugin = {
  name: "omit-vitest",
  setup({ onLoad }) {
    onLoad({ filter: /vitest-hooks\.ts$/ }, () => ({
      contents: "export const vitest = undefined;",
    }));
  },
};
