// v3lockpb.Lock: mutual exclusion for clients without a lock library. Lock answers once the caller
// holds the lock, however long that takes. Deleting its key releases the lock, by Unlock or when
// the lease expires.

import { latin1Bytes } from "../../base/latin1.ts";
import type { Member } from "../../server/member.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeDeleteRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeLockRequest,
  decodeUnlockRequest,
  encodeLockResponse,
  encodeUnlockResponse,
} from "../../wire/generated/messages/v3lock.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { type Method, unary } from "../../wire/rpc.ts";
import { plain, sendBytes } from "../send.ts";
import { copyOf, type LockQueue } from "./lock-queue.ts";

export function lockMethods(member: Member, queue: LockQueue): [string, Method][] {
  return [
    [
      Paths.Lock.Lock,
      unary((call, bytes, start, end) => {
        const { name, lease } = decodeLockRequest(copyOf(bytes, start, end));
        queue.enter(call, { name, lease }, ({ key, revision }) => {
          const header = member.headerAt(revision);
          sendBytes(call, encodeLockResponse({ header, key: latin1Bytes(key) }));
        });
      }),
    ],
    [
      Paths.Lock.Unlock,
      unary((call, bytes, start, end) => {
        const { key } = decodeUnlockRequest(bytes, start, end);
        if (key.length === 0) return call.fail(plain(Errors.EmptyKey));
        const body = encodeDeleteRangeRequest({ key });
        queue.proposeEncoded(RequestField.DeleteRange, body, call, ({ revision }) => {
          sendBytes(call, encodeUnlockResponse({ header: member.headerAt(revision) }));
        });
      }),
    ],
  ];
}
