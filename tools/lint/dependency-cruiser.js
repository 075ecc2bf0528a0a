// Import rules for src/ and the client package, checked by `npm run lint`.

import { readFileSync } from "node:fs";

/** From lowest to highest. A layer may import itself and the layers before it. */
const LAYERS = [
  "base",
  "wire",
  "io",
  "net",
  "raft",
  "storage",
  "state",
  "cli",
  "config",
  "server",
  "api",
  // It follows server and api, so that the core can be read and run without it.
  "additions",
  "client",
  "client-package",
  "console",
  "daemon",
  "proxy",
  "embed",
  // Only the commands may import it, so a member cannot rebuild its database from its own files.
  "salvage",
  "cmd",
];

/** The folders of src/server/ from lowest to highest, which are the rows of its README's table. */
const SERVER_FOLDERS = Array.from(
  readFileSync(new URL("../../src/server/README.md", import.meta.url), "utf8").matchAll(
    /^\| `([\w-]+)\/` \|/gm,
  ),
  ([, folder]) => `server/${folder}`,
);
const IN_SERVER_FOLDER = "^src/server/[^/]+/";

/**
 * Folders that may import only themselves and the listed layers. raft and state must run in the
 * simulator, the storage engine is independent of etcd, a member is independent of the command line,
 * and the API is independent of the transport.
 */
const RESTRICTED = {
  raft: ["base", "wire"],
  "storage/bolt": ["base"],
  state: ["base", "wire", "storage"],
  server: ["base", "wire", "io", "net", "raft", "storage", "state", "config"],
  api: ["base", "wire", "io", "raft", "storage", "state", "server"],
  additions: ["base", "wire", "io", "raft", "storage", "state", "config", "server", "api"],
};

/** The npm packages that production code may import, and from where. See docs/DEPENDENCIES.md. */
const PACKAGES = {
  "@aws-sdk": "daemon/backup/s3-",
  "@exodus": "cli/file-text.ts",
  "@opentelemetry": "daemon/telemetry/tracing.ts",
  "@peculiar": "net/tls/self-cert.ts",
  "@preact": "console/page/",
  "@smithy": "daemon/backup/s3-client.ts",
  "age-encryption": "daemon/backup/destination.ts",
  "agent-base": "daemon/backup/s3-agent.ts",
  bcryptjs: "(daemon/passwords|state/auth)/",
  diff: "console/",
  "dns-packet": "net/dns-message.ts",
  "http-proxy-agent": "daemon/backup/s3-agent.ts",
  "https-proxy-agent": "daemon/backup/s3-agent.ts",
  "js-yaml": "cmd/etcdctl/commands/access/",
  koffi: "io/",
  luxon: "cmd/common/(local-zone|time-argument).ts",
  "pprof-format": "daemon/telemetry/pprof.ts",
  preact: "console/page/",
  uplot: "console/page/",
  ws: "net/gateway/",
  yaml: "(cli|console)/",
};

const TESTS = "\\.test\\.ts$|/testing/";
const SOURCES = "^(src|packages/client/src)/";
const pathOf = (folder) => (folder === "client-package" ? "packages/client/src" : `src/${folder}`);
const inFolders = (folders) => `^(${folders.map(pathOf).join("|")})/`;
const production = (path, ...except) => ({ path, pathNot: [TESTS, ...except] });
const forbid = (name, from, to) => ({ name, severity: "error", from, to });

export default {
  forbidden: [
    ...LAYERS.map((layer, index) =>
      forbid(`layer-${layer}`, production(inFolders([layer])), {
        path: SOURCES,
        pathNot: inFolders(LAYERS.slice(0, index + 1)),
      }),
    ),
    ...SERVER_FOLDERS.map((folder, index) =>
      forbid(`order-${folder}`, production(inFolders([folder])), {
        path: IN_SERVER_FOLDER,
        pathNot: inFolders(SERVER_FOLDERS.slice(0, index + 1)),
      }),
    ),
    // Every folder may import the files directly in server/, so they must not import a folder.
    forbid("order-server", production("^src/server/[^/]+$"), { path: IN_SERVER_FOLDER }),
    forbid("unlisted-server-folder", production(IN_SERVER_FOLDER, inFolders(SERVER_FOLDERS)), {}),
    ...Object.entries(RESTRICTED).map(([folder, allowed]) =>
      forbid(`restricted-${folder}`, production(inFolders([folder])), {
        path: SOURCES,
        pathNot: inFolders([folder, ...allowed]),
      }),
    ),
    ...Object.entries(PACKAGES).map(([name, path]) =>
      forbid(`package-${name}`, production(SOURCES, `^src/${path}`), {
        path: `node_modules/${name}/`,
      }),
    ),
    forbid("client-package-internals", production("^src/"), {
      path: "^packages/client/src/",
      pathNot: "/index\\.ts$",
    }),
    forbid("core-internals", production("^packages/client/src/"), {
      path: "^src/",
      pathNot: "^src/client/index\\.ts$",
    }),
    forbid("unlisted-package", production(SOURCES), {
      path: "node_modules/",
      pathNot: `node_modules/(${Object.keys(PACKAGES).join("|")})/`,
    }),
    forbid("test-code-in-production", production(SOURCES), {
      path: ["^(test|tools|bench)/", TESTS],
    }),
    forbid("unresolvable", production(SOURCES), { couldNotResolve: true }),
    forbid(
      "runtime-cycle",
      { path: SOURCES },
      {
        circular: true,
        viaOnly: { dependencyTypesNot: ["type-only", "type-import"] },
      },
    ),
    // Files in the same folder may import each other's types.
    forbid("type-cycle", { path: "^(src/.+)/[^/]+$" }, { circular: true, pathNot: "^$1/[^/]+$" }),
    {
      name: "folder-cycle",
      severity: "error",
      scope: "folder",
      from: { path: SOURCES, pathNot: "^src/wire/generated/" },
      to: { circular: true },
    },
  ],
  options: {
    // Tests may import anything, so they are not followed.
    doNotFollow: { path: ["node_modules", "^(test|tools|bench)/", TESTS] },
    tsPreCompilationDeps: true,
    enhancedResolveOptions: {
      exportsFields: ["exports"],
      conditionNames: ["import", "node", "default"],
    },
  },
};
