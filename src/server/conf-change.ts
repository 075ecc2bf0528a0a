import { type ConfChange, decodeConfChange } from "../wire/generated/messages/raft.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";

/**
 * Returns the change in an entry. If it cannot be decoded, returns a change without context, which
 * all members refuse.
 */
export function changeOf({ data }: { readonly data: Uint8Array }): ConfChange {
  try {
    return decodeConfChange(data);
  } catch (error) {
    if (!(error instanceof ProtoError)) throw error;
    return decodeConfChange(new Uint8Array(0));
  }
}
