// `npm run gen`: regenerates src/wire/generated/ from proto/*.proto.

import { mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { GENERATED, generate } from "./gen-messages.ts";
import { ROOT } from "./paths.ts";

const files = generate(ROOT);
for (const name of ["codecs", "descriptors", "enums", "messages", "paths"]) {
  const folder = `${GENERATED}/${name}`;
  mkdirSync(join(ROOT, folder), { recursive: true });
  for (const file of readdirSync(join(ROOT, folder))) {
    if (!files.has(`${folder}/${file}`)) rmSync(join(ROOT, folder, file));
  }
}
for (const [path, text] of files) writeFileSync(join(ROOT, path), text);
