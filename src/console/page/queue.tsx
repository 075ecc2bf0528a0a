// Who holds a lock or leads an election, and who waits. Each of them has a key that ends with its
// lease, and the oldest key is first.

import { useEffect, useState } from "preact/hooks";
import { decodeUtf8 } from "../../wire/protobuf/reader.ts";
import { countText } from "../figures.ts";
import { endOf, isPlaceInQueue } from "../key-tree.ts";
import {
  ask,
  bytesOf,
  characters,
  int,
  type KeyValue,
  type RangeResponse,
  useLive,
} from "./member.ts";
import { Loaded } from "./parts.tsx";

const EVERY_MS = 5000;
const PLACES_MAX = 20;

export function Queue({ prefix }: { readonly prefix: string }) {
  const body = {
    key: btoa(prefix),
    range_end: btoa(endOf(prefix)),
    limit: PLACES_MAX,
    sort_target: "CREATE",
    sort_order: "ASCEND",
    serializable: true,
  };
  const live = useLive<RangeResponse>("kv/range", body, EVERY_MS);
  const places = live.data?.kvs ?? [];
  // Other keys may have names like these.
  const isQueue = places.every(({ key, lease = "0" }) => isPlaceInQueue(characters(key), lease));
  if (!isQueue) return null;
  return (
    <div class="queue">
      <Loaded live={live}>
        {({ kvs = [], count }) => {
          const [holder, ...waiting] = kvs;
          if (holder === undefined) return <p>The lock is free.</p>;
          const hidden = int(count) - kvs.length;
          return (
            <>
              <p>
                Held by <Place place={holder} />
              </p>
              {waiting.length === 0 ? (
                <p class="note">Nobody waits for it.</p>
              ) : (
                <>
                  <p>{countText(int(count) - 1)} waiting, the next one first:</p>
                  <ol>
                    {waiting.map((place) => (
                      <li key={place.key}>
                        <Place place={place} />
                      </li>
                    ))}
                  </ol>
                  {hidden > 0 && <p class="note">and {countText(hidden)} more</p>}
                </>
              )}
            </>
          );
        }}
      </Loaded>
    </div>
  );
}

function Place({ place }: { readonly place: KeyValue }) {
  const lease = place.lease ?? "0";
  const [ttl, setTtl] = useState<number>();
  useEffect(() => {
    const stop = new AbortController();
    ask<{ TTL?: string }>("lease/timetolive", { ID: lease }, stop.signal)
      .then(({ TTL }) => setTtl(int(TTL)))
      // Without a quorum nobody knows.
      .catch(() => {});
    return () => stop.abort();
  }, [lease, place]);
  const name = textOf(place.value);
  return (
    <>
      {name !== "" && <strong>{name} </strong>}
      <span class="note">
        lease <span class="code">{BigInt(lease).toString(16)}</span>
        {ttl !== undefined && `, ${ttl} s left`}
      </span>
    </>
  );
}

/** Candidates of an election write their name into the key. */
function textOf(value: string | undefined): string {
  const bytes = bytesOf(value);
  try {
    return decodeUtf8(bytes, 0, bytes.length);
  } catch {
    return "";
  }
}
