// Reads from the cluster independently of a slow consumer. A watch or a paginated range that waits
// for its consumer fails as soon as a compaction overtakes it. etcd's client avoids that by
// buffering events without a limit.

import { Fifo } from "../../base/fifo.ts";

/** Reading pauses at this size, because a consumer that never catches up would exhaust memory. */
const MAX_BUFFERED_BYTES = 1 << 30;

/**
 * Starts reading `source` immediately, and yields its items in order. An error is thrown after the
 * items that preceded it. If the consumer stops early, the source is closed after its next item.
 */
export function readAhead<Item>(
  source: AsyncIterable<Item>,
  sizeBytesOf: (item: Item) => number,
): AsyncIterable<Item> {
  const buffer = new Fifo<Item>();
  let bufferedBytes = 0;
  let isEnded = false;
  // Only one side waits at a time, because the buffer cannot be both full and empty.
  let wake = (): void => {};
  const changed = (): Promise<void> =>
    new Promise((resolve) => {
      wake = resolve;
    });
  const end = (): void => {
    isEnded = true;
    wake();
  };
  async function fill(): Promise<void> {
    for await (const item of source) {
      buffer.push(item);
      bufferedBytes += sizeBytesOf(item);
      wake();
      while (bufferedBytes >= MAX_BUFFERED_BYTES && !isEnded) await changed();
      if (isEnded) return;
    }
  }
  const filled = fill();
  filled.then(end, end);
  async function* drain(): AsyncGenerator<Item> {
    try {
      for (;;) {
        while (buffer.length === 0 && !isEnded) await changed();
        if (buffer.length === 0) return await filled;
        const item = buffer.shift();
        bufferedBytes -= sizeBytesOf(item);
        wake();
        yield item;
      }
    } finally {
      end();
    }
  }
  return drain();
}
