// Decides which lease a deleted key gets when it is written again.

import type { ComponentChildren } from "preact";
import { isLockKey } from "../key-tree.ts";
import { decodeKey, hexId, type Int64, type KeyValue, toNumber } from "../messages.ts";
import { QueryResult } from "./components.tsx";
import { useQuery } from "./queries.ts";

const POLL_MS = 5000;

interface Props {
  /** A version from before the deletion. */
  readonly kv: KeyValue;
  /** Renders the action, given the lease to attach and a sentence that explains it. */
  readonly children: (lease: string | undefined, note: string) => ComponentChildren;
}

export function OldLease(props: Props) {
  const { key, lease } = props.kv;
  if (lease === undefined) return <>{props.children(undefined, "")}</>;
  if (!isLockKey(decodeKey(key), lease)) return <LeaseCheck {...props} />;
  return (
    <span class="note">
      This key of a lock or election cannot be restored, because its owner would not release it.
    </span>
  );
}

function LeaseCheck({ kv: { lease }, children }: Props) {
  const query = useQuery<{ TTL?: Int64 }>("lease/timetolive", { ID: lease }, POLL_MS);
  const render = ({ TTL }: { TTL?: Int64 }) =>
    toNumber(TTL) >= 0
      ? children(
          lease,
          `The key is reattached to lease ${hexId(lease)}, which has ${toNumber(TTL)} s left.`,
        )
      : children(undefined, "Its lease has expired or was revoked, so the key will never expire.");
  return <QueryResult query={query}>{render}</QueryResult>;
}
