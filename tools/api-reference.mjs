// `npm run reference`: generates the API reference of both packages from their docstrings, in
// dist/reference/. The generator needs its own version of TypeScript, so both are installed into a
// folder outside the checkout.
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { prepare, root } from "./build.mjs";

const PACKAGES = ["typedoc@0.28.14", "typescript@5.9.3"];

await prepare();
const folder = join(tmpdir(), "quorate-typedoc");
if (!existsSync(join(folder, "node_modules", "typedoc"))) {
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, "package.json"), "{}");
  run("npm", ["install", "--no-audit", "--no-fund", ...PACKAGES]);
}
const server = join(root, "dist", "package", "types", "src", "embed");
const entries = [
  join(root, "packages", "client", "dist", "types", "src", "client", "index.d.ts"),
  join(server, "index.d.ts"),
  join(server, "testing.d.ts"),
];
writeFileSync(
  join(folder, "tsconfig.json"),
  JSON.stringify({
    compilerOptions: {
      ...{ module: "nodenext", target: "es2022", lib: ["es2023"], skipLibCheck: true },
      ...{ types: ["node"], typeRoots: [join(root, "node_modules", "@types")] },
    },
    files: entries,
  }),
);
const { stdout, stderr, status } = spawnSync(process.execPath, [
  join(folder, "node_modules", "typedoc", "bin", "typedoc"),
  ...["--tsconfig", join(folder, "tsconfig.json"), "--out", join(root, "dist", "reference")],
  ...["--name", "Quorate", "--readme", join(root, "docs", "client.md"), "--excludePrivate"],
  ...["--excludeInternal", "--disableSources"],
  // By default only the package of this folder needs comments.
  ...["--validation.notDocumented", "true"],
  ...["quorate", "quorate-client"].flatMap((one) => ["--packagesRequiringDocumentation", one]),
  ...entries,
]);
// Warnings are about types that are used but not exported, and about members without a comment.
// Only etcd's own messages, methods for `using` and parts of a described type need none.
const faults = `${stdout}${stderr}`
  .split("\n")
  .filter((line) => /warning|error/.test(line) && !/Found \d+ errors/.test(line))
  .filter((line) => !/messages\.|\.__type|\[(?:asyncDispose|dispose|iterator)\]/.test(line));
if (faults.length > 0) console.log(faults.join("\n"));
if (status !== 0 || faults.length > 0) process.exit(1);

function run(command, args) {
  const { status } = spawnSync(command, args, { cwd: folder, stdio: "inherit" });
  if (status !== 0) process.exit(status ?? 1);
}
