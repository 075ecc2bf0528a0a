// Turns request headers into a gRPC call: routes to the method and rejects malformed requests. The
// order of the checks and the error messages match grpc-go.
//
// Requests on a connection share `HeaderField` objects through the HPACK table, so the result of
// parsing a header is cached in its `parsed` property.

import { KeyedSet } from "../../base/keyed-map.ts";
import { withRequestLoans } from "../../wire/request-loans.ts";
import type { MethodTable } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { HeaderKind } from "../http2/header-kind.ts";
import { type HeaderField, NOT_PARSED } from "../http2/headers.ts";
import type { RequestHead } from "../http2/request-head.ts";
import { discardSink, type Http2Stream, type StreamSink } from "../http2/stream.ts";
import { MAX_USER_AGENT_BYTES } from "../limits.ts";
import { GrpcCall, type GrpcCallContext, Route } from "./call.ts";
import {
  deadlineExceeded,
  isGrpcContentType,
  malformedTimeout,
  parseTimeout,
  percentEncode,
  unknownEncoding,
  unknownMethod,
} from "./text.ts";

const NO_ROUTE = -1;
const MALFORMED = -1;
const Encoding = { Identity: 0, Gzip: 1, Unknown: 2 } as const;

const noMetadata: readonly HeaderField[] = [];

export class GrpcService {
  readonly #routes: Route[] = [];
  readonly #routeByPath: ReadonlyMap<string, number>;
  readonly #services = new KeyedSet<string>();
  readonly #context: GrpcCallContext;

  constructor(methods: MethodTable, context: GrpcCallContext) {
    // The metrics number the methods in the order of `methods`, as `#routes` does.
    this.#routeByPath = context.metrics.indexByPath;
    for (const [path, method] of methods) {
      this.#services.add(path.slice(1, path.lastIndexOf("/")));
      this.#routes.push(new Route(this.#routes.length, withRequestLoans(method)));
    }
    this.#context = context;
  }

  /**
   * Reports whether the request is gRPC. A request whose header list was truncated for being too
   * large counts as gRPC.
   */
  isGrpc(head: RequestHead): boolean {
    const contentType = head.contentType;
    if (head.isTooLarge || contentType === null) return head.isTooLarge;
    if (contentType.parsed === NOT_PARSED) {
      contentType.parsed = isGrpcContentType(contentType.value) ? 1 : 0;
    }
    return contentType.parsed === 1;
  }

  /** Reports whether the request was probably meant to be gRPC, by its path or content type. */
  looksLikeGrpc(head: RequestHead): boolean {
    if (head.contentType?.value.startsWith("application/grpc")) return true;
    return head.path !== null && this.#routeByPath.has(head.path.value);
  }

  rejectContentType(stream: Http2Stream, head: RequestHead): StreamSink {
    const text = `invalid gRPC request content-type ${JSON.stringify(head.contentType?.value ?? "")}`;
    return respondWithError(stream, 415, new RpcError(Code.InvalidArgument, text));
  }

  /** Rejects a call from a web page that --cors does not allow. */
  rejectOrigin(stream: Http2Stream, reason: string): StreamSink {
    return respondWithError(stream, 403, new RpcError(Code.PermissionDenied, reason));
  }

  /** Rejects a gRPC call on an HTTP-only port. Clients may retry it on another endpoint. */
  rejectHttpOnly(stream: Http2Stream): StreamSink {
    return respondWithError(stream, 200, httpOnly);
  }

  open(stream: Http2Stream, head: RequestHead): StreamSink {
    if (head.isTooLarge) {
      const text = "received header list size exceeds limit";
      return respondWithError(stream, 431, new RpcError(Code.ResourceExhausted, text));
    }
    // A timeout of -1 means "no deadline" if the header is absent, and MALFORMED if it is present.
    const timeoutMs = head.grpcTimeout === null ? -1 : cachedTimeoutMs(head.grpcTimeout);
    if (head.grpcTimeout !== null && timeoutMs === MALFORMED) {
      return respondWithError(stream, 400, malformedTimeout(head.grpcTimeout.value));
    }
    if (head.method!.value !== "POST") {
      const method = JSON.stringify(head.method!.value);
      const text = `Received a HEADERS frame with :method ${method} which should be POST`;
      return respondWithError(stream, 405, new RpcError(Code.Internal, text));
    }
    if (timeoutMs === 0) return respondWithError(stream, 200, deadlineExceeded);
    const route = this.#routes[this.#routeOf(head.path!)];
    if (route === undefined) {
      return respondWithError(stream, 200, unknownMethod(head.path!.value, this.#services));
    }
    const encoding =
      head.grpcEncoding === null ? Encoding.Identity : cachedEncoding(head.grpcEncoding);
    if (encoding === Encoding.Unknown) {
      return respondWithError(stream, 200, unknownEncoding(head.grpcEncoding!.value));
    }
    if (timeoutMs > 0) stream.connection.setDeadline(stream, stream.connection.nowMs() + timeoutMs);
    const { clientInfo } = stream.connection;
    if (clientInfo.agent === "" && head.userAgent !== null)
      clientInfo.agent = truncatedUserAgent(head.userAgent);
    const metadata = head.metadataCount === 0 ? noMetadata : metadataOf(head);
    const isGzip = encoding === Encoding.Gzip;
    const call = new GrpcCall(stream, route, this.#context, metadata, head.authority, isGzip);
    call.open();
    return call;
  }

  #routeOf(path: HeaderField): number {
    if (path.parsed === NOT_PARSED) path.parsed = this.#routeByPath.get(path.value) ?? NO_ROUTE;
    return path.parsed;
  }
}

const httpOnly = new RpcError(
  Code.Unavailable,
  "this address serves HTTP only, not gRPC: see --listen-client-urls",
);

/** Sends a trailers-only error response without creating a call. */
function respondWithError(stream: Http2Stream, httpStatus: number, error: RpcError): StreamSink {
  const fields = [
    [":status", String(httpStatus)],
    ["content-type", "application/grpc"],
    ["grpc-status", String(error.code)],
    ["grpc-message", percentEncode(error.message)],
  ] as const;
  stream.sender.end(stream, { kind: "fields", fields });
  return discardSink;
}

/**
 * Returns a truncated copy of the user agent, because a substring would keep the whole value in
 * memory.
 */
function truncatedUserAgent({ value }: HeaderField): string {
  return Buffer.from(value, "latin1").toString("latin1", 0, MAX_USER_AGENT_BYTES);
}

function cachedTimeoutMs(field: HeaderField): number {
  if (field.parsed === NOT_PARSED) field.parsed = parseTimeout(field.value);
  return field.parsed;
}

function cachedEncoding(field: HeaderField): number {
  if (field.parsed === NOT_PARSED) {
    const { value } = field;
    if (value === "" || value === "identity") field.parsed = Encoding.Identity;
    else field.parsed = value === "gzip" ? Encoding.Gzip : Encoding.Unknown;
  }
  return field.parsed;
}

function metadataOf(head: RequestHead): HeaderField[] {
  const metadata: HeaderField[] = [];
  for (let at = 0; at < head.fieldCount; at++) {
    const field = head.fields[at]!;
    if (field.kind === HeaderKind.Metadata) metadata.push(field);
  }
  return metadata;
}
