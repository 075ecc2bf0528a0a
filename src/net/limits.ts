// All transport limits and their rationale. `Limits` holds the configurable subset.

import { memoryPlan } from "../base/memory-plan.ts";
import { memoryLimitBytes } from "../io/host-limits.ts";

export interface Limits {
  /** Maximum request message size: --max-request-bytes plus 512 KiB of overhead, as in etcd. */
  readonly maxMessageBytes: number;
  /** --max-concurrent-streams, per connection. */
  readonly maxConcurrentStreams: number;
  /** --grpc-keepalive-min-time: a client that keeps pinging faster than this is disconnected. */
  readonly keepaliveMinTimeMs: number;
  /** --grpc-keepalive-interval: idle time before the server pings; 0 disables pings. */
  readonly keepaliveIntervalMs: number;
  /** --grpc-keepalive-timeout: how long to wait after that ping before closing the connection. */
  readonly keepaliveTimeoutMs: number;
  /**
   * Maximum open connections. Above this limit, the server closes the newest connection of the
   * client network (IPv4 address or IPv6 /64 prefix) that has the most connections.
   */
  readonly maxConnections: number;
  /** The size of the `SharedBudget` for partial requests and unread responses of all clients. */
  readonly maxHeldBytes: number;
}

const MIB = 1024 * 1024;

/** Memory per open TLS connection. A plaintext connection needs 20% of that. */
const TLS_CONNECTION_BYTES = 64 * 1024;

export const defaultLimits: Limits = {
  maxMessageBytes: 2 * MIB,
  maxConcurrentStreams: 0xffff_ffff,
  keepaliveMinTimeMs: 5000,
  keepaliveIntervalMs: 7_200_000,
  keepaliveTimeoutMs: 20_000,
  maxConnections: Math.min(50_000, Math.floor(memoryLimitBytes() / 2 / TLS_CONNECTION_BYTES)),
  maxHeldBytes: memoryPlan(memoryLimitBytes()).clientBuffers,
};

/**
 * Maximum open streams per connection. etcd's default is unlimited, but a legitimate client opens
 * far fewer.
 * @atLeast 16 A client's watches must leave streams for its requests.
 */
export const MAX_CONNECTION_STREAMS = 65_536;
/**
 * Heap held by an open stream with typical headers. A client needs to send only about 10 bytes to
 * open one.
 */
export const STREAM_MEMORY_BYTES = 4096;
/**
 * The part of `STREAM_MEMORY_BYTES` that covers headers. If a stream's headers are larger, the
 * difference is charged to the memory budget separately.
 */
export const HEADER_ALLOWANCE_BYTES = 2048;
/**
 * Heap held by a decoded HTTP header in addition to its text: V8's string overhead, the field
 * object and a property table entry. header-memory.test.ts compares these estimates with
 * measurements.
 */
export const HEADER_OVERHEAD_BYTES = 160;
/** A connection remembers its user agent for as long as it is open, so the text is truncated. */
export const MAX_USER_AGENT_BYTES = 512;

/**
 * A stream's initial receive window. A larger request waits in a queue until the server grants it
 * more window (request-memory.ts).
 * @fixed Clients may use HTTP/2's initial window before they receive our settings.
 */
export const STREAM_WINDOW_BYTES = 65_535;
/**
 * A connection's receive window. It is replenished on receipt, so it only limits data in flight.
 * @atLeast 65_536 It must exceed HTTP/2's initial window.
 */
export const CONNECTION_WINDOW_BYTES: number = 8 * MIB;

/**
 * Limits an encoded header block, including CONTINUATIONs. A typical request has 200 bytes.
 * @atLeast 1024 An ordinary request must fit.
 */
export const MAX_HEADER_BLOCK_BYTES: number = 32 * 1024;
/**
 * Limits the frames of a header block after the first (CVE-2024-27316: endless CONTINUATION).
 * @atLeast 4 A client may split an ordinary header block.
 */
export const MAX_CONTINUATION_FRAMES = 16;
/**
 * An HTTP header with a longer name is ignored. Names become property keys, and V8 hashes those by
 * their length from 16,384 characters on, so a client could make them collide.
 * @atLeast 64 The names that we read must fit.
 */
export const MAX_HEADER_NAME_LENGTH = 1024;

/**
 * SETTINGS_MAX_HEADER_LIST_SIZE, the decoded size. The auth token is the only large field.
 * @atLeast 1024 An ordinary request must fit.
 */
export const MAX_HEADER_LIST_BYTES: number = 32 * 1024;

/**
 * Stream resets are limited by a token bucket, against rapid reset attacks (CVE-2023-44487). The
 * burst lets a client cancel everything that it may have open, as it does when a shared deadline
 * passes. The bucket refills at the rate below, and by one token per response.
 */
export const MAX_RESET_BURST: number = MAX_CONNECTION_STREAMS;
export const MAX_RESETS_PER_SECOND = 1000;
/**
 * Limits control frames per second, against PING, SETTINGS and PRIORITY floods. Each response that
 * the server sends resets the count.
 * @atLeast 2000 A well-behaved client must not count as an attacker.
 */
export const MAX_CONTROL_FRAMES_PER_SECOND = 10_000;
/**
 * Limits SETTINGS frames that enlarge all stream windows, because each can wake up to 65,536
 * blocked streams. A client's bandwidth estimator doubles the window about eight times in total.
 * @fixed A well-behaved client needs nearly as many.
 */
export const MAX_WINDOW_GROWTHS_PER_SECOND = 20;
/** A WINDOW_UPDATE with a smaller increment counts toward the control frame limit, like a PING. */
export const MIN_USEFUL_WINDOW_UPDATE_BYTES = 1024;

/** New streams are rejected while a connection's queued response bytes exceed this limit. */
export const QUEUED_BYTES_SOFT_LIMIT: number = 64 * MIB;
/** Estimated memory overhead of a queued response. */
export const QUEUED_OVERHEAD_BYTES = 256;

/**
 * Chunk size of a streamed response. A response is streamed if it is too large to encode in one
 * step. An event-loop iteration sends one chunk, which takes 0.5 to 1 ms, and a saturated member's
 * sends more (response-scheduler.ts). Larger chunks save little, and delay each write several
 * times.
 */
export const LARGE_RESPONSE_CHUNK_BYTES: number = 512 * 1024;
/**
 * A socket gets no more chunks while it has more unsent bytes than this. The amount is enough to
 * saturate a fast link.
 */
export const LARGE_RESPONSE_BACKLOG_BYTES: number = 256 * 1024;
/**
 * While the number of streamed responses is within this limit, each can buffer 768 KiB ahead of its
 * client, or 30 MiB in total. With more responses, chunks shrink to 64 KiB and each socket gets one
 * chunk at a time.
 */
export const MAX_FULL_CHUNK_RESPONSES = 40;
/** A streamed response is aborted if the client reads nothing within this timeout. */
export const LARGE_RESPONSE_STALL_MS = 60_000;

/**
 * A client has stopped reading if it has had output to read for `STOPPED_READER_SECONDS`, and has
 * taken less than this rate. It is then evicted if other responses are waiting for its memory.
 * @fixed A lower rate would only make tests wait.
 */
export const MIN_READ_BYTES_PER_SECOND: number = 256 * 1024;
/** Long enough for a garbage collection in the client, or for a few retransmissions. */
export const STOPPED_READER_SECONDS = 4;

/** Limits the total size of the large requests that one connection receives concurrently. */
export const MAX_LARGE_REQUEST_BYTES: number = 64 * MIB;
/** A partially received request is aborted if no more of it arrives within this timeout. */
export const REQUEST_STALL_MS = 60_000;

/**
 * Limits the connections that wait for the server to become ready. Matches the kernel's accept
 * backlog.
 */
export const MAX_WAITING_CONNECTIONS = 4096;

/** Timeout for a client's first bytes, and then again for its SETTINGS frame. */
export const PREFACE_TIMEOUT_MS = 20_000;
/** Timeout for the ClientHello, and then for the rest. The time in our queue does not count. */
export const TLS_HANDSHAKE_TIMEOUT_MS = 10_000;
/**
 * Limits connections waiting for their TLS handshake. Each costs a socket and its ClientHello. At
 * about 1,000 handshakes per second, a longer queue would outlast most clients' timeouts.
 */
export const MAX_WAITING_HANDSHAKES = 10_000;
/**
 * Limits handshakes in which the server has responded and is waiting for the client. Each holds
 * 50 KiB. OpenSSL runs as soon as a client replies, so simultaneous replies from all of these
 * clients stall the thread for about 400 ms. Further handshakes wait.
 */
export const MAX_ACTIVE_HANDSHAKES = 1024;
/** A handshake gives up its place to a waiting one if its client has not replied for this long. */
export const HANDSHAKE_STALL_MS = 1000;
/**
 * While requests are being served, TLS handshakes get at most 1/4 of the main thread's time, so a
 * connection flood reduces the time for requests by at most 25%.
 */
export const HANDSHAKE_CPU_DIVISOR = 4;
/**
 * Timeout for the client to acknowledge our SETTINGS. It is generous, because nothing depends on
 * the acknowledgment.
 */
export const SETTINGS_ACK_TIMEOUT_MS = 60_000;
/** A connection is closed if the kernel accepts none of its output within this timeout. */
export const WRITE_STALL_MS = 60_000;
/**
 * How long a connection stays open and discards input after sending a GOAWAY with an error, so that
 * a TCP reset does not destroy the GOAWAY before the client reads it.
 */
export const LINGER_MS = 1000;
/** Time between the two GOAWAYs of a graceful shutdown if the client ignores our PING. */
export const DRAIN_PING_TIMEOUT_MS = 1000;

/** Period of the server's shared timer, and therefore the precision of deadlines and timeouts. */
export const TICK_MS = 100;
/**
 * Timer ticks between sweeps. A sweep is the pass over all connections, once a second, that refills
 * their rate limits and detects stalled transfers.
 */
export const TICKS_PER_SWEEP = 10;
