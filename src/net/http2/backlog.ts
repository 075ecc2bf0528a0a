// Per-stream backlogs and the queues that link them. A queue is an intrusive circular list with a
// sentinel, so removing a stream and splicing two queues take constant time. That matters because a
// client can block 65,536 streams and change all their windows with one frame.
//
//   ┌─► queue ◄─► stream 7 ◄─► stream 3 ◄─► stream 9 ◄─┐
//   └─────────────────────────────────────────────────┘

export interface QueuedData {
  readonly bytes: Uint8Array;
  /** The buffer from `bufferPool` that `bytes` is a part of, if any. */
  readonly pooled: Uint8Array | undefined;
  readonly queuedAtMs: number;
  offset: number;
  next: QueuedData | null;
}

class ListNode {
  previous: ListNode = this;
  next: ListNode = this;

  /** True if this node is in a queue. For a queue's sentinel, true if the queue is not empty. */
  get isLinked(): boolean {
    return this.next !== this;
  }

  unlink(): void {
    this.previous.next = this.next;
    this.next.previous = this.previous;
    this.previous = this.next = this;
  }
}

/** One stream's queued data. Allocated lazily, because most streams never queue any. */
export class Backlog<Stream> extends ListNode {
  readonly stream: Stream;
  first: QueuedData | null = null;
  last: QueuedData | null = null;
  sizeBytes = 0;
  /**
   * True if the stream was blocked by its own flow-control window. `unblockAll` does not clear this
   * flag, so it can also be true for a stream in the ready queue.
   */
  isBlocked = false;
  /** For how long it has been blocked while other responses were waiting for memory. */
  blockedSeconds = 0;
  lowWaterBytes = 0;
  drainedTask: (() => void) | null = null;

  constructor(stream: Stream) {
    super();
    this.stream = stream;
  }
}

export class StreamQueue<Stream> extends ListNode {
  add(backlog: Backlog<Stream>): void {
    backlog.previous = this.previous;
    backlog.next = this;
    this.previous.next = backlog;
    this.previous = backlog;
  }

  takeFirst(): Backlog<Stream> | null {
    if (!this.isLinked) return null;
    const first = this.next as Backlog<Stream>;
    first.unlink();
    return first;
  }

  /** Moves all streams of `other` to the end of this queue. */
  append(other: StreamQueue<Stream>): void {
    if (!other.isLinked) return;
    const { next: first, previous: last } = other;
    other.next = other.previous = other;
    first.previous = this.previous;
    this.previous.next = first;
    last.next = this;
    this.previous = last;
  }
}
