// Distributed tracing. Exports request spans to an OpenTelemetry collector, using etcd's span
// names:
//
//   etcdserverpb.KV/Put      the RPC, from request to response
//     put {key: "a"}         the operation inside it
//
// The OpenTelemetry SDK samples, batches and encodes the spans, and our own gRPC client sends them.
// This module is loaded only with --enable-distributed-tracing.

import {
  type Attributes,
  type Context,
  ROOT_CONTEXT,
  type Span,
  SpanKind,
  SpanStatusCode,
  type Tracer,
  trace,
} from "@opentelemetry/api";
import {
  type ExportResult,
  ExportResultCode,
  W3CTraceContextPropagator,
} from "@opentelemetry/core";
import { ProtobufTraceSerializer } from "@opentelemetry/otlp-transformer";
import { resourceFromAttributes } from "@opentelemetry/resources";
import {
  AlwaysOffSampler,
  BatchSpanProcessor,
  ParentBasedSampler,
  type ReadableSpan,
  type SpanExporter,
  TraceIdRatioBasedSampler,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import {
  type CallResult,
  isCreateRequest,
  ObservedStreamCall,
  ObservedUnaryCall,
  observeStream,
  parseWatcherChange,
} from "../../api/observed-calls.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { CallEngine, UnaryMethod } from "../../client/rpc/call-engine.ts";
import { dial } from "../../client/rpc/dial.ts";
import { usesTls } from "../../client/rpc/endpoint.ts";
import type { TracingConfig } from "../../config/flags.ts";
import { Channel } from "../../net/grpc/client.ts";
import { NameResolver } from "../../net/resolver.ts";
import { hasTooManyTxnElements, parseWatchRequest } from "../../wire/element-limits.ts";
import {
  decodeDeleteRangeRequest,
  decodePutRequest,
  decodeRangeRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseGrantRequest,
  decodeLeaseKeepAliveRequest,
  decodeLeaseRevokeRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import {
  decodeCompactionRequest,
  decodeTxnRequest,
  type RequestOp,
  type TxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import type { Caller, Method, MethodTable, StreamCall } from "../../wire/rpc.ts";
import { Code, type RpcError } from "../../wire/status.ts";
import { codeName } from "../../wire/status-text.ts";
import type { Environment } from "../config/environment.ts";
import { parseCollectorTarget } from "./collector-target.ts";
import { type OtelSettings, readOtelSettings } from "./otel-environment.ts";

const MILLION = 1e6;
/** Keys are truncated to this length in spans, because a key may be as large as a request. */
const MAX_ATTRIBUTE_LENGTH = 1024;
/** Larger transactions get only the RPC span, because decoding them would take too long. */
const MAX_TXN_ELEMENTS = 4000;
/**
 * Spans per batch. They are encoded on the main thread, where the default of 512 would take 20 ms.
 */
const BATCH_SPANS = 64;
const EXPORT_TIMEOUT_MS = 10_000;
/** The collector's responses are ignored, so a small limit is enough. */
const MAX_RESPONSE_BYTES = 65_536;
/** How long shutdown waits for the collector. */
const CLOSE_TIMEOUT_MS = 1000;

export class Tracing {
  readonly #provider: TracerProvider;
  readonly #rpcTracer: Tracer;
  readonly #operationTracer: Tracer;
  readonly #propagator = new W3CTraceContextPropagator();

  constructor(config: TracingConfig, environment: Environment, log: Logger) {
    const { address, serviceName, instanceId, samplesPerMillion } = config;
    const settings = readOtelSettings(environment, log);
    // As in etcd, a request with a sampled parent span is always traced, regardless of the rate.
    const root =
      samplesPerMillion === 0
        ? new AlwaysOffSampler()
        : new TraceIdRatioBasedSampler(samplesPerMillion / MILLION);
    const instance = instanceId === "" ? {} : { "service.instance.id": instanceId };
    this.#provider = new TracerProvider({
      sampler: new ParentBasedSampler({ root }),
      spanLimits: { attributeValueLengthLimit: MAX_ATTRIBUTE_LENGTH },
      resource: resourceFromAttributes({
        ...settings.attributes,
        "service.name": serviceName,
        ...instance,
      }),
      spanProcessors: [
        new BatchSpanProcessor({
          ...settings.batching,
          exporter: new CollectorExporter(address, settings, log),
          maxExportBatchSize: BATCH_SPANS,
        }),
      ],
    });
    this.#rpcTracer = this.#provider.getTracer("quorate");
    this.#operationTracer = this.#provider.getTracer("go.etcd.io/etcd");
    log.debug("distributed tracing enabled", {
      address,
      "service-name": serviceName,
      "service-instance-id": instanceId,
      "sampling-rate": samplesPerMillion,
    });
  }

  /** Wraps each RPC handler so that its calls are recorded as spans. */
  trace(methods: MethodTable): MethodTable {
    return new KeyedMap(
      [...methods].map(([path, method]) => [path, this.#traceMethod(path, method)]),
    );
  }

  /** Flushes the remaining spans. */
  async close(): Promise<void> {
    const sent = this.#provider.shutdown().catch(() => {});
    await Promise.race([sent, new Promise((done) => setTimeout(done, CLOSE_TIMEOUT_MS).unref())]);
  }

  #traceMethod(path: string, method: Method): Method {
    switch (method.kind) {
      case "unary":
        return {
          kind: "unary",
          handle: (call, bytes, start, end) => {
            const span = this.#startRpcSpan(path, call);
            if (span === null) {
              method.handle(call, bytes, start, end);
              return;
            }
            const operation = this.#startOperationSpan(span, path, bytes, start, end);
            const needsProposal = operation !== undefined && isProposal(path, bytes, start, end);
            let hasEnded = false;
            let wasProposed = false;
            const observed = new ObservedUnaryCall(call, (result) => {
              hasEnded = true;
              if (wasProposed) operation?.addEvent("Receive raft result");
              operation?.end();
              endRpcSpan(span, result);
            });
            method.handle(observed, bytes, start, end);
            // If the call has already ended, the handler rejected the request and proposed nothing.
            if (!needsProposal || hasEnded) return;
            wasProposed = true;
            operation?.addEvent("Send raft proposal");
          },
        };
      case "server-stream":
        return {
          kind: "server-stream",
          handle: (call, bytes, start, end) => {
            const span = this.#startRpcSpan(path, call);
            if (span === null) return method.handle(call, bytes, start, end);
            const operation = this.#startOperationSpan(span, path, bytes, start, end);
            const observed = new ObservedStreamCall(call, (result) => {
              operation?.end();
              endRpcSpan(span, result);
            });
            const handler = method.handle(observed, bytes, start, end);
            return {
              onCancel() {
                observed.markCanceled();
                handler.onCancel();
              },
            };
          },
        };
      case "bidi-stream":
        return { kind: "bidi-stream", open: (call) => this.#openStream(path, method.open, call) };
    }
  }

  #openStream(path: string, open: OpenMethod, call: StreamCall): ReturnType<OpenMethod> {
    const span = this.#startRpcSpan(path, call);
    if (span === null) return open(call);
    /** Operations awaiting their first response, in request order. */
    const pending: (Span | undefined)[] = [];
    const watchers = new KeyedMap<bigint, Span | undefined>();
    const isWatch = path === Paths.Watch.Watch;
    return observeStream(open, call, {
      onRequest: (bytes, start, end) => {
        if (isWatch && !isCreateRequest(bytes, start, end)) return;
        pending.push(this.#startOperationSpan(span, path, bytes, start, end));
      },
      onResponse(bytes, start, end) {
        if (!isWatch) {
          pending.shift()?.end();
          return;
        }
        const change = parseWatcherChange(bytes, start, end);
        if (change?.isCreated === true) watchers.set(change.watchId, pending.shift());
        if (change?.isEnded !== true) return;
        watchers.get(change.watchId)?.end();
        watchers.delete(change.watchId);
      },
      onEnded(result) {
        for (const operation of [...pending, ...watchers.values()]) operation?.end();
        endRpcSpan(span, result);
      },
    });
  }

  /** Starts the RPC span. Returns null if the call is not sampled. */
  #startRpcSpan(path: string, call: Caller): Span | null {
    const parent = this.#propagator.extract(ROOT_CONTEXT, call, {
      keys: () => [],
      get: (from, name) => from.metadata(name),
    });
    const method = path.slice(1);
    const attributes = {
      "rpc.method": method,
      "rpc.system.name": "grpc",
      ...serverAttributes(call),
    };
    const span = this.#rpcTracer.startSpan(method, { kind: SpanKind.SERVER, attributes }, parent);
    return span.isRecording() ? span : null;
  }

  /** Starts the operation span as a child of the RPC span. */
  #startOperationSpan(
    rpcSpan: Span,
    path: string,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): Span | undefined {
    const operation = OPERATIONS[path];
    if (operation === undefined) return undefined;
    const parent: Context = trace.setSpan(ROOT_CONTEXT, rpcSpan);
    try {
      const attributes = operation.describe(bytes, start, end);
      return this.#operationTracer.startSpan(operation.name, { attributes }, parent);
    } catch (error) {
      // The handler will reject the malformed request.
      if (error instanceof ProtoError) return undefined;
      throw error;
    }
  }
}

type OpenMethod = Extract<Method, { kind: "bidi-stream" }>["open"];

/** The codes that OpenTelemetry's semantic conventions treat as server errors. */
const SERVER_ERROR_CODES: ReadonlySet<Code> = new Set([
  Code.Unknown,
  Code.DeadlineExceeded,
  Code.Unimplemented,
  Code.Internal,
  Code.Unavailable,
  Code.DataLoss,
]);

function endRpcSpan(span: Span, { error }: CallResult): void {
  span.setAttribute("rpc.response.status_code", grpcStatusName(error));
  if (error !== null && SERVER_ERROR_CODES.has(error.code)) {
    span.setStatus({ code: SpanStatusCode.ERROR, message: error.message });
  }
  span.end();
}

/** Returns the status name as spelled in the gRPC specification, such as OUT_OF_RANGE. */
function grpcStatusName(error: RpcError | null): string {
  if (error === null) return "OK";
  if (error.code === Code.Canceled) return "CANCELLED";
  return codeName(error.code)
    .replace(/(?<=[a-z])[A-Z]/g, "_$&")
    .toUpperCase();
}

/** Returns the server address that the client dialed, from :authority. */
function serverAttributes(call: Caller): Attributes {
  const parts = /^\[?([^\]]+?)\]?:(\d+)$/.exec(call.metadata(":authority") ?? "");
  if (parts === null) return {};
  return { "server.address": parts[1]!, "server.port": Number(parts[2]) };
}

// The span attributes for each request type, as in etcd. They include keys but never values.

interface Operation {
  readonly name: string;
  /** @throws ProtoError */
  readonly describe: (bytes: Uint8Array, start: number, end: number) => Attributes;
}

/** Truncates before decoding, because a substring would keep the whole string in memory. */
const keyAttribute = (bytes: Uint8Array): string =>
  Buffer.from(bytes.subarray(0, MAX_ATTRIBUTE_LENGTH)).toString();

/** Returns the 64-bit ID as a number if that is exact, and otherwise as a string. */
function idAttribute(id: bigint): number | string {
  const number = Number(id);
  return Number.isSafeInteger(number) ? number : id.toString();
}

function describeRange(bytes: Uint8Array, start: number, end: number): Attributes {
  const range = decodeRangeRequest(bytes, start, end);
  return {
    range_begin: keyAttribute(range.key),
    range_end: keyAttribute(range.rangeEnd),
    rev: range.revision,
    limit: range.limit,
    count_only: range.countOnly,
    keys_only: range.keysOnly,
  };
}

function describeTxn(bytes: Uint8Array, start: number, end: number): Attributes {
  // The caller skips the operation span on a ProtoError, as it does for a malformed request.
  if (hasTooManyTxnElements(bytes, start, end, MAX_TXN_ELEMENTS))
    throw new ProtoError("not described");
  const { compare, success, failure } = decodeTxnRequest(bytes, start, end);
  const first = success.map(typeAndKeyOf).find(({ key }) => key.length > 0);
  const put = success.find(({ requestPut }) => requestPut !== undefined)?.requestPut;
  return {
    compare_first_key: keyAttribute(
      compare.find(({ key }) => key.length > 0)?.key ?? new Uint8Array(),
    ),
    success_first_key: keyAttribute(first?.key ?? new Uint8Array()),
    success_first_type: success[0] === undefined ? "" : typeAndKeyOf(success[0]).type,
    success_first_lease: put === undefined ? -1 : idAttribute(put.lease),
    compare_len: compare.length,
    success_len: success.length,
    failure_len: failure.length,
    read_only: isReadOnly({ compare, success, failure }),
  };
}

function typeAndKeyOf({ requestPut, requestRange, requestDeleteRange }: RequestOp) {
  if (requestPut !== undefined) return { type: "put", key: requestPut.key };
  if (requestRange !== undefined) return { type: "range", key: requestRange.key };
  if (requestDeleteRange === undefined) return { type: "txn", key: new Uint8Array() };
  return { type: "delete_range", key: requestDeleteRange.key };
}

function isReadOnly({ success, failure }: TxnRequest): boolean {
  return [...success, ...failure].every(
    ({ requestRange, requestTxn }) =>
      requestRange !== undefined || (requestTxn !== undefined && isReadOnly(requestTxn)),
  );
}

const OPERATIONS: Readonly<Record<string, Operation>> = {
  [Paths.KV.Range]: { name: "range", describe: describeRange },
  [Paths.KV.RangeStream]: { name: "range_streaming", describe: describeRange },
  [Paths.KV.Put]: {
    name: "put",
    describe: (...request) => ({ key: keyAttribute(decodePutRequest(...request).key) }),
  },
  [Paths.KV.DeleteRange]: {
    name: "delete_range",
    describe(...request) {
      const { key, rangeEnd } = decodeDeleteRangeRequest(...request);
      return { range_begin: keyAttribute(key), range_end: keyAttribute(rangeEnd) };
    },
  },
  [Paths.KV.Txn]: { name: "txn", describe: describeTxn },
  [Paths.KV.Compact]: {
    name: "compact",
    describe(...request) {
      const { physical, revision } = decodeCompactionRequest(...request);
      return { is_physical: physical, rev: revision };
    },
  },
  [Paths.Lease.LeaseGrant]: {
    name: "lease_grant",
    describe(...request) {
      const { id, ttl } = decodeLeaseGrantRequest(...request);
      return { id: idAttribute(id), ttl };
    },
  },
  [Paths.Lease.LeaseRevoke]: {
    name: "lease_revoke",
    describe: (...request) => ({ id: idAttribute(decodeLeaseRevokeRequest(...request).id) }),
  },
  [Paths.Lease.LeaseKeepAlive]: {
    name: "lease_renew",
    describe: (...request) => ({ id: idAttribute(decodeLeaseKeepAliveRequest(...request).id) }),
  },
  [Paths.Watch.Watch]: {
    name: "watch",
    describe(...request) {
      const watch = parseWatchRequest(...request).createRequest!;
      return {
        key: keyAttribute(watch.key),
        range_end: keyAttribute(watch.rangeEnd),
        start_rev: watch.startRevision,
        progress_notify: watch.progressNotify,
        prev_kv: watch.prevKv,
        fragment: watch.fragment,
      };
    },
  },
};

const PROPOSED_METHODS: ReadonlySet<string> = new Set([
  Paths.KV.Put,
  Paths.KV.DeleteRange,
  Paths.KV.Txn,
  Paths.KV.Compact,
  Paths.Lease.LeaseGrant,
  Paths.Lease.LeaseRevoke,
]);

function isProposal(path: string, bytes: Uint8Array, start: number, end: number): boolean {
  if (!PROPOSED_METHODS.has(path)) return false;
  return path !== Paths.KV.Txn || !isReadOnly(decodeTxnRequest(bytes, start, end));
}

const EXPORT: UnaryMethod<Uint8Array, void> = {
  path: "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
  encode: (spans) => spans,
  decode: () => {},
  effect: "write",
};

/** Sends spans to the collector, over gRPC. */
class CollectorExporter implements SpanExporter {
  readonly #address: string;
  readonly #log: Logger;
  readonly #client: CallEngine;
  readonly #timeoutMs: number;
  #isFailing = false;

  constructor(address: string, { headers, tls, timeoutMs }: OtelSettings, log: Logger) {
    this.#timeoutMs = timeoutMs ?? EXPORT_TIMEOUT_MS;
    this.#address = address;
    this.#log = log;
    const { endpoint, nameServer } = parseCollectorTarget(address);
    const resolver =
      nameServer && new NameResolver({ nameServer: nameServer.host, port: nameServer.port });
    const connect = (): Channel =>
      new Channel({
        address: { ...endpoint.address, ...(resolver && { resolver }) },
        authority: endpoint.authority,
        tls: usesTls(endpoint.text, tls) ? (tls ?? {}) : undefined,
        maxReceiveBytes: MAX_RESPONSE_BYTES,
      });
    this.#client = dial({ endpoints: [address], metadata: headers, connect });
  }

  export(spans: ReadableSpan[], done: (result: ExportResult) => void): void {
    const message = ProtobufTraceSerializer.serializeRequest(spans) ?? new Uint8Array();
    this.#client.unary(EXPORT, message, { timeoutMs: this.#timeoutMs }).then(
      () => {
        this.#isFailing = false;
        done({ code: ExportResultCode.SUCCESS });
      },
      (error: Error) => {
        if (!this.#isFailing) {
          const fields = { address: this.#address, error: error.message };
          this.#log.warn("failed to export traces to the collector; dropping spans", fields);
        }
        this.#isFailing = true;
        done({ code: ExportResultCode.FAILED, error });
      },
    );
  }

  async shutdown(): Promise<void> {
    this.#client.close();
  }
}
