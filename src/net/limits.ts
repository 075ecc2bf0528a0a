// Every limit of the transport with its reason. The operator's settings are in `Limits`.

import { memoryLimitBytes } from "../io/memory-limit.ts";

export interface Limits {
  /** Largest request message: --max-request-bytes and 512 KiB for the envelope, as etcd has it. */
  readonly messageBytesMax: number;
  /** --max-concurrent-streams, per connection. */
  readonly concurrentStreamsMax: number;
  /** --grpc-keepalive-min-time: pings more frequent than this are strikes. */
  readonly keepaliveMinTimeMs: number;
  /** --grpc-keepalive-interval: silence after which we ping; 0 = never. */
  readonly keepaliveIntervalMs: number;
  /** --grpc-keepalive-timeout: silence after our ping that ends the connection. */
  readonly keepaliveTimeoutMs: number;
  /** Limits the connections; above it the network with the most loses its newest one. */
  readonly connectionsMax: number;
  /**
   * Parts of large responses that the kernel has not taken, over all connections: above this, less
   * is built ahead. Enough to keep a hundred fast ones busy.
   */
  readonly largeResponseBytesMax: number;
  /**
   * Limits what all clients together make the server hold: requests that have arrived in part, and
   * responses that nobody reads.
   */
  readonly heldBytesMax: number;
}

const MIB = 1024 * 1024;

/** What an open connection costs; without TLS it is a fifth. */
const TLS_CONNECTION_BYTES = 64 * 1024;

export const defaultLimits: Limits = {
  messageBytesMax: 2 * MIB,
  concurrentStreamsMax: 0xffff_ffff,
  keepaliveMinTimeMs: 5000,
  keepaliveIntervalMs: 7_200_000,
  keepaliveTimeoutMs: 20_000,
  connectionsMax: Math.min(50_000, Math.floor(memoryLimitBytes() / 2 / TLS_CONNECTION_BYTES)),
  largeResponseBytesMax: 32 * MIB,
  heldBytesMax: Math.min(1024 * MIB, memoryLimitBytes() / 4),
};

/** etcd's default for the flag is "no limit"; this is far above what a client opens. */
export const CONNECTION_STREAMS_MAX = 65_536;
/** Heap held by an open stream with the usual headers. A client opens one with about 10 bytes. */
export const STREAM_BYTES = 4096;
/** The part of `STREAM_BYTES` that covers headers. Anything above it is charged separately. */
export const STREAM_HEADER_BYTES = 2048;
/**
 * Heap held by a decoded header in addition to its text: string headers, the field object and a
 * property table entry. header-memory.test.ts compares these estimates with measurements.
 */
export const HEADER_OVERHEAD_BYTES = 160;
/** A connection remembers its user agent for as long as it is open, so the text is truncated. */
export const USER_AGENT_BYTES_MAX = 512;

/**
 * Receive window of a stream: small requests never wait, large ones get more (request-memory.ts).
 */
export const STREAM_WINDOW_BYTES = 65_535;
/**
 * Receive window of a connection. It is refunded on arrival, so it limits only what is in flight.
 */
export const CONNECTION_WINDOW_BYTES: number = 8 * MIB;

/** Compressed header block with all its CONTINUATIONs; a request of etcd's has about 200 bytes. */
export const HEADER_BLOCK_BYTES_MAX: number = 32 * 1024;
/** Limits the frames of a header block after the first (CVE-2024-27316: endless CONTINUATION). */
export const CONTINUATION_FRAMES_MAX = 16;
/** Decoded header list, SETTINGS_MAX_HEADER_LIST_SIZE: the token is the only large field. */
export const HEADER_LIST_BYTES_MAX: number = 32 * 1024;

/**
 * Stream resets are limited by a token bucket, against rapid reset attacks (CVE-2023-44487). The
 * burst lets a client cancel everything that it may have open, as it does when a shared deadline
 * passes. The bucket refills at the rate below, and by one token per response.
 */
export const RESET_BURST_MAX: number = CONNECTION_STREAMS_MAX;
export const RESETS_PER_SECOND_MAX = 1000;
/**
 * Limits the control frames per second without a response sent: floods of PING, SETTINGS, PRIORITY
 * …
 */
export const CONTROL_FRAMES_PER_SECOND_MAX = 10_000;
/**
 * Limits the SETTINGS per second that enlarge the windows of all streams, because each visits up to
 * 65,536 streams that wait. A client that measures its link doubles them some eight times in all.
 */
export const WINDOW_GROWTHS_PER_SECOND_MAX = 20;
/** A smaller window update is as cheap for the peer as a PING and counts as one. */
export const WINDOW_UPDATE_BYTES_FAIR = 1024;

/** Queued responses of one connection: above this, new streams are refused. */
export const QUEUED_BYTES_SOFT_MAX: number = 64 * MIB;
/** What a queued response costs besides its bytes. */
export const QUEUED_OVERHEAD_BYTES = 256;

/** Size of one part: a quarter of a millisecond of reading, and a few writes. */
export const LARGE_RESPONSE_PART_BYTES: number = 256 * 1024;
/** Built in one turn before other requests are served: about half a millisecond. */
export const LARGE_RESPONSE_TURN_BYTES: number = 512 * 1024;
/** A socket with a larger backlog gets no further part: it keeps a fast link busy. */
export const LARGE_RESPONSE_BACKLOG_BYTES: number = 256 * 1024;
/** Abort a response after the client has read nothing for this long. */
export const LARGE_RESPONSE_STALL_MS = 60_000;

/** Large requests of one connection that may arrive at the same time: others wait. */
export const LARGE_REQUEST_BYTES_MAX: number = 64 * MIB;
/** Abort a request message that has not grown for this long. */
export const REQUEST_STALL_MS = 60_000;

/** Limits connections that wait until the server is ready: as many as the kernel would queue. */
export const WAITING_CONNECTIONS_MAX = 4096;

/** Limits the time until the client's first bytes, and then until its SETTINGS. */
export const PREFACE_TIMEOUT_MS = 20_000;
export const TLS_HANDSHAKE_TIMEOUT_MS = 10_000;
/**
 * Limits the connections whose TLS handshake has not begun; each has a socket and a few hundred
 * bytes. The thread does about a thousand handshakes per second, so a client at the end of this
 * queue waits one second.
 */
export const HANDSHAKES_WAITING_MAX = 1024;
/**
 * Limits the handshakes in progress, in which the server has answered and the client must continue.
 * Each takes 50 KiB, and OpenSSL works as soon as the client sends: if all clients did so at once,
 * other requests would wait for some 50 ms. When a flood evicts the oldest handshakes, clients
 * still have a tenth of a second to answer.
 */
export const HANDSHAKES_UNDER_WAY_MAX = 128;
/**
 * Limits the thread's time for all handshakes while other requests are served, to one part in this
 * number. So a flood of connections costs at most a quarter of the thread.
 */
export const HANDSHAKES_SHARE_OF = 4;
/** Limits the time until our SETTINGS are acknowledged; generous, as nothing depends on it. */
export const SETTINGS_ACK_TIMEOUT_MS = 60_000;
/** Close a connection when the kernel has taken none of its output for this long. */
export const WRITE_STALL_MS = 60_000;
/**
 * After GOAWAY with an error, keep reading (and dropping) for this long, so that TCP delivers it.
 */
export const LINGER_MS = 1000;
/** Time between the two GOAWAYs of a drain when the client does not answer our PING. */
export const DRAIN_PING_TIMEOUT_MS = 1000;

/** Period of the server's one timer: deadlines and timeouts have this precision. */
export const TICK_MS = 100;
/** Rates are counted and stalls detected every this many ticks: once a second. */
export const TICKS_PER_SWEEP = 10;
