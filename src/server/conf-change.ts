import {
  type ConfChange,
  type ConfState,
  decodeConfChange,
} from "../wire/generated/messages/raft.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";

export const NO_CONF_STATE: ConfState = {
  voters: [],
  learners: [],
  votersOutgoing: [],
  learnersNext: [],
  autoLeave: false,
};

/**
 * Decodes the ConfChange in a Raft entry. Malformed data yields an empty change, which every member
 * rejects.
 */
export function confChangeOf({ data }: { readonly data: Uint8Array }): ConfChange {
  try {
    return decodeConfChange(data);
  } catch (error) {
    if (!(error instanceof ProtoError)) throw error;
    return decodeConfChange(new Uint8Array(0));
  }
}
