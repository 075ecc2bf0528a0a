// Generates the codecs and the service table in src/wire/generated/, and the clients in
// src/client/rpc/generated/, from proto/*.proto. The output is committed, and a test checks that it
// is up to date. Run `npm run gen` to update it.
//
// Each message M produces:
//
//   interface M        The decoded form. Every field is present, an absent message field is
//                      undefined, and bytes are views of the input.
//   type MInit         The input for encoding. Every field is optional, and a message field may be
//                      given as pre-encoded bytes.
//   decodeM, encodeM   Convert a whole message. readM, sizeM and writeM work in place.
//   M_DESCRIPTOR       Field names, numbers and types, for JSON, `-w fields` and the generic codec.
//
// Codecs, descriptors and enums are in separate files, so that a module loads only what it uses.
// The files in messages/ re-export all three.
//
// Field names become camelCase (`ID` becomes `id`). Member, cluster, lease and request IDs are
// `bigint`. Other 64-bit fields are `number`, rounded above 2^53. proto3 messages omit zero fields,
// whereas proto2 messages (raft, record, snap) write every field that is set.

import { join } from "node:path";
import { emitApiMessages } from "./gen/emit-api-messages.ts";
import { emitClients } from "./gen/emit-clients.ts";
import { emitDescriptorFile, emitDescriptorNames, emitEnumFile } from "./gen/emit-descriptors.ts";
import { emitCodecFile, emitMessageFile, HOT_FILES } from "./gen/emit-messages.ts";
import { emitPeerMethods, PEER_SERVICE } from "./gen/emit-peer-methods.ts";
import { emitPaths, emitServices } from "./gen/emit-services.ts";
import { loadModel } from "./gen/model.ts";

export const GENERATED = "src/wire/generated";
export const GENERATED_CLIENTS = "src/client/rpc/generated";

/** Returns the text of every generated file, keyed by its path relative to `root`. */
export function generate(root: string): Map<string, string> {
  const { services, ...types } = loadModel(join(root, "proto"));
  const peerService = services.find(({ fullName }) => fullName === PEER_SERVICE)!;
  const model = { ...types, services: services.filter((service) => service !== peerService) };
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
  result.set(`${GENERATED}/peer-methods.ts`, emitPeerMethods(peerService));
  result.set(`${GENERATED}/api-messages.ts`, emitApiMessages(model));
  for (const [file, text] of emitClients(model)) result.set(`${GENERATED_CLIENTS}/${file}`, text);
  return result;
}
