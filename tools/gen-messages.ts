// Generates the codecs and the table of services in src/wire/generated/ from proto/*.proto. The
// result is committed; a test checks that generating again changes nothing.
//
//   npm run gen                 writes the files
//
// For each message M of a .proto file there are:
//
//   interface M        decoded: every field is present; an absent message field is undefined,
//                      bytes are views of the input
//   type MInit         for encoding: every field is optional, and a message field may be given as
//                      its encoded bytes, which are spliced in
//   decodeM, encodeM   whole messages; readM, sizeM, writeM do the same in place
//   M_DESCRIPTOR       names, numbers and types of the fields, for JSON, `-w fields` and the
//                      client's rare calls
//
// Codecs, descriptors and enums have separate files, so that a module loads only what it
// uses; the files in messages/ re-export all three.
//
// Names become camelCase, and names in capitals lower case (`ID` → `id`). IDs of members, clusters,
// leases and requests are bigints; all other 64-bit numbers are numbers, the nearest double above
// 2^53. proto3 messages omit zero fields; proto2 ones (raft, record, snap) write what is given.

import { mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { emitApiMessages } from "./gen/emit-api-messages.ts";
import { emitDescriptorFile, emitDescriptorNames, emitEnumFile } from "./gen/emit-descriptors.ts";
import { emitCodecFile, emitMessageFile, HOT_FILES } from "./gen/emit-messages.ts";
import { emitPaths, emitServices } from "./gen/emit-services.ts";
import { loadModel } from "./gen/model.ts";

const GENERATED = "src/wire/generated";

/** Returns the text of every generated file, keyed by its path relative to `root`. */
export function generate(root: string): Map<string, string> {
  const model = loadModel(join(root, "proto"));
  const result = new Map<string, string>();
  for (const file of model.sources.keys()) {
    result.set(`${GENERATED}/codecs/${file}`, emitCodecFile(model, file));
    result.set(
      `${GENERATED}/descriptors/${file}`,
      (HOT_FILES.has(file) ? emitDescriptorFile : emitDescriptorNames)(model, file),
    );
    const enums = emitEnumFile(model, file);
    if (enums !== undefined) result.set(`${GENERATED}/enums/${file}`, enums);
    result.set(`${GENERATED}/messages/${file}`, emitMessageFile(model, file));
  }
  result.set(`${GENERATED}/services.ts`, emitServices(model));
  for (const [file, text] of emitPaths(model)) result.set(`${GENERATED}/paths/${file}`, text);
  result.set(`${GENERATED}/api-messages.ts`, emitApiMessages(model));
  return result;
}

/** Replaces the generated files. */
export function write(root: string): void {
  const result = generate(root);
  for (const name of ["codecs", "descriptors", "enums", "messages", "paths"]) {
    const folder = `${GENERATED}/${name}`;
    mkdirSync(join(root, folder), { recursive: true });
    for (const file of readdirSync(join(root, folder))) {
      if (!result.has(`${folder}/${file}`)) rmSync(join(root, folder, file));
    }
  }
  for (const [path, text] of result) writeFileSync(join(root, path), text);
}
