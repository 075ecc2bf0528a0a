// Lets Node.js 20.19 and later run this repository's TypeScript directly:
//
//     node --import ./tools/register.js FILE.ts
//
// This file and typescript-hooks.js are JavaScript because they run before anything is installed.

import { spawnSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import module from "node:module";

if (process.platform === "win32") {
  console.error("quorate: Windows is not supported. Use WSL 2 or a Linux container.");
  process.exit(1);
}

const root = new URL("..", import.meta.url);

const readJson = (path) => JSON.parse(readFileSync(new URL(path, root), "utf8"));

/** Compares versions, because a pull can change the lockfile without adding a package. */
function isInstalled([path, { version, optional, link }]) {
  if (!path.startsWith("node_modules/")) return true;
  const manifest = `${path}/package.json`;
  if (!existsSync(new URL(manifest, root))) return optional === true;
  return link === true || readJson(manifest).version === version;
}

if (!Object.entries(readJson("package-lock.json").packages).every(isInstalled)) {
  console.error("quorate: installing dependencies …");
  // --include=dev overrides NODE_ENV=production. --ignore-scripts skips our own `prepare` script,
  // because most commands do not need a build. The other flags override settings that are inherited
  // from a calling npm: `npm install --global` of a git URL builds here, and `npm run -s` would hide
  // the reason of a failure.
  const overrides = ["--global=false", "--location=project", "--loglevel=error"];
  const args = ["ci", "--include=dev", "--ignore-scripts", ...overrides];
  const { status, error } = spawnSync("npm", args, { cwd: root, stdio: ["ignore", 2, 2] });
  if (error) throw error;
  if (status !== 0) process.exit(status ?? 1);
}

process.setSourceMapsEnabled(true);
const hooks = new URL("typescript-hooks.js", import.meta.url);
// Synchronous hooks (Node.js 22.15 and later) avoid the cost of a loader thread.
const { registerHooks } = /** @type {{ registerHooks?: (hooks: object) => void }} */ (module);
if (registerHooks) registerHooks(await import(hooks.href));
else module.register(hooks);
