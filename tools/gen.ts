// `npm run gen`: regenerates the `generated` folders in src/ from proto/*.proto.

import { mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { GENERATED, GENERATED_CLIENTS, generate } from "./gen-messages.ts";
import { ROOT } from "./paths.ts";

const files = generate(ROOT);
const wireFolders = ["codecs", "descriptors", "enums", "messages", "paths"];
for (const folder of [...wireFolders.map((name) => `${GENERATED}/${name}`), GENERATED_CLIENTS]) {
  mkdirSync(join(ROOT, folder), { recursive: true });
  for (const file of readdirSync(join(ROOT, folder))) {
    if (!files.has(`${folder}/${file}`)) rmSync(join(ROOT, folder, file));
  }
}
for (const [path, text] of files) writeFileSync(join(ROOT, path), text);
