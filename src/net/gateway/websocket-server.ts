// Configures the `ws` package for websocket.ts.
//
// Extensions are disabled, because a compressed message could expand a thousandfold. The only
// subprotocol is "Bearer", which carries the auth token because browsers cannot set headers on a
// WebSocket request.

import { WebSocketServer } from "ws";

/**
 * Limits one JSON message to four times the largest request, as for HTTP bodies.
 * @atLeast 4096 An ordinary request must fit.
 */
const MAX_MESSAGE_BYTES: number = 8 * 1024 * 1024;
/** Limits a message's fragments, because each has a fixed memory overhead. */
const MAX_FRAGMENTS = 4096;
/**
 * Limits how many socket reads one frame may span, because each buffered read has a fixed memory
 * overhead. A 2 MiB frame arrives in about 1,500 typical packets.
 */
const MAX_READS_PER_FRAME = 4096;

export function createWebSocketServer(): WebSocketServer {
  return new WebSocketServer({
    noServer: true,
    clientTracking: false,
    perMessageDeflate: false,
    // Yield between messages, because one socket read may contain 10,000 of them.
    allowSynchronousEvents: false,
    maxPayload: MAX_MESSAGE_BYTES,
    maxFragments: MAX_FRAGMENTS,
    maxBufferedChunks: MAX_READS_PER_FRAME,
    handleProtocols: (protocols) => (protocols.has("Bearer") ? "Bearer" : false),
  });
}
