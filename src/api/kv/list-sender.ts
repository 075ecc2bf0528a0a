// Sends a response that is one long list, such as a lease's keys or all roles. It holds only
// references to the items, and encodes each when the client is ready for it.
//
// Each item is encoded as a separate message. This works because protobuf parses concatenated
// messages as one, and merges their repeated fields.

import { GeneratorJob, type Steps } from "../../base/job.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { OutputChunk, ResponseBody } from "../../state/range/response-body.ts";
import { Errors } from "../../wire/errors.ts";
import type { UnaryCall } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "../common/context.ts";
import type { Encoder } from "../common/send.ts";
import { sendBody, whenPinnable } from "./body-sender.ts";

/** The fixed cost of encoding one item, and the additional cost of each of its bytes. */
const ITEM_COST_US = 1;
const BYTE_COST_US = 0.01;

interface List<Item> {
  readonly method: string;
  /** The encoded fields that precede the items. */
  readonly head: Uint8Array;
  /** The memory that `select` needs, and an upper bound on what its result keeps. */
  readonly heldBytes: number;
  /** Returns the items in the order of the response. */
  readonly select: Steps<ArrayLike<Item>>;
  /**
   * Encodes a response with only one item, with the same result each time. It should allocate no
   * buffer, because the garbage of a long list can exceed what a full member has left.
   */
  readonly encoder: Encoder<Item>;
  /** Called once, when the response has been sent or abandoned. */
  readonly onClosed?: () => void;
}

/**
 * `open` returns the list, or undefined if it has responded itself. The revision at which it is
 * called stays pinned, so the items may be the slots of keys that exist from then on.
 */
export function sendList<Item>(
  member: ServiceContext & { readonly reads: ReadBarrier },
  call: UnaryCall,
  open: () => List<Item> | undefined,
): void {
  whenPinnable(member, call, /* request */ new Uint8Array(0), () => {
    const list = open();
    if (list === undefined) return;
    const body = new ListBody(member.mvcc.currentRevision, list);
    sendBody(member, call, { method: list.method, head: list.head, body });
  });
}

/** Returns a `List.encoder` that converts each item to a message for `encoder`. */
export function itemEncoder<Item, Init>(
  encoder: Encoder<Init>,
  messageOf: (item: Item) => NoInfer<Init>,
): Encoder<Item> {
  return {
    size: (item) => encoder.size(messageOf(item)),
    write: (item, target, at) => encoder.write(messageOf(item), target, at),
  };
}

/** A `List.select` for items that need no sorting. */
export function* inGivenOrder<Item>(items: readonly Item[]): Steps<readonly Item[]> {
  yield 0;
  return items;
}

class ListBody<Item> implements ResponseBody {
  readonly oldestRevision: number;
  readonly heldBytes: number;
  readonly mayHoldMemory = true;
  sizeBytes = 0;
  readonly #encoder: Encoder<Item>;
  readonly #measuring: GeneratorJob<ArrayLike<Item>>;
  readonly #onClosed: (() => void) | undefined;
  #next = 0;

  constructor(revision: number, list: List<Item>) {
    this.oldestRevision = revision;
    this.heldBytes = list.heldBytes;
    this.#encoder = list.encoder;
    this.#onClosed = list.onClosed;
    this.#measuring = new GeneratorJob(this.#measure(list.select));
  }

  *#measure(select: Steps<ArrayLike<Item>>): Steps<ArrayLike<Item>> {
    const items = yield* select;
    for (let at = 0; at < items.length; at++) {
      const length = this.#encoder.size(items[at]!);
      this.sizeBytes += length;
      yield ITEM_COST_US + BYTE_COST_US * length;
    }
    return items;
  }

  measure(): boolean {
    return this.#measuring.step();
  }

  get isMeasured(): boolean {
    return this.#measuring.isDone;
  }

  get isDone(): boolean {
    return this.#next === this.#measuring.result.length;
  }

  writeNext(output: OutputChunk): void {
    const items = this.#measuring.result;
    while (!this.isDone && output.freeBytes > 0) {
      const item = items[this.#next++]!;
      const target = output.withSpace(this.#encoder.size(item));
      output.length = this.#encoder.write(item, target, output.length);
    }
  }

  whenReady(task: () => void): void {
    task();
  }

  rewind(): void {
    this.#next = 0;
  }

  /** Without a pin, the slots of deleted keys may have been reused. */
  *resume(): Steps<RpcError> {
    yield 0;
    return Errors.Compacted;
  }

  close(): void {
    this.#measuring.close();
    this.#onClosed?.();
  }
}
