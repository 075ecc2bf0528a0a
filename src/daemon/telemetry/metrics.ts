// Defines the metrics of components that the daemon owns: transports, TLS, the audit log and the
// event loop. The member's own metrics are in api/metrics/metrics.ts.

import { basename } from "node:path";
import {
  counters,
  gauges,
  histograms,
  type Metric,
  type Sample,
} from "../../api/http/exposition.ts";
import { BUILD_VERSION } from "../../base/etcd-version.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { SharedBudget } from "../../io/shared-budget.ts";
import type { StallMeter } from "../../io/stall-meter.ts";
import { CODE_COUNT, type GrpcMetrics } from "../../net/grpc/metrics.ts";
import type { ResponseScheduler } from "../../net/http2/response-scheduler.ts";
import type { PeerMetrics } from "../../net/peer/peer-metrics.ts";
import type { CertificateExpiry, ExpiryMonitor } from "../../net/tls/expiry-monitor.ts";
import type { HandshakeQueue } from "../../net/tls/handshake-queue.ts";
import type { RateLimiter } from "../../server/admission/rate-limiter.ts";
import { CODE_NAMES } from "../../wire/status-text.ts";
import type { AuditFile } from "./audit-file.ts";
import { fileBackedRssBytes } from "./process-info.ts";

/** Exported even while the member loads its data, so that the alerts recognize it as a member. */
export function buildMetrics(): Metric[] {
  return gauges({
    quorate_build_info: [
      "Always 1. The label holds Quorate's version, followed by the build's commit if it is known.",
      () => [{ labels: { version: BUILD_VERSION }, value: 1 }],
    ],
  });
}

export function auditMetrics({ written, dropped }: AuditFile): Metric[] {
  return counters({
    quorate_audit_lines_written_total: ["Lines written to the audit log.", written],
    quorate_audit_lines_dropped_total: [
      "Total audit log lines dropped because the disk was too slow or failed.",
      dropped,
    ],
  });
}

/**
 * Returns the grpc_server_* metrics. As in etcd, every method and status code is pre-registered.
 */
export function grpcServerMetrics(metrics: GrpcMetrics): Metric[] {
  const labels = metrics.methods.map(({ service, method, type }) => {
    return { grpc_method: method, grpc_service: service, grpc_type: type };
  });
  const perMethod = (values: Float64Array) => (): Sample[] =>
    labels.map((method, index) => ({ labels: method, value: values[index]! }));
  const handled = (): Sample[] =>
    labels.flatMap((method, index) =>
      CODE_NAMES.map((name, code) => ({
        labels: { grpc_code: name, ...method },
        value: metrics.handled[index * CODE_COUNT + code]!,
      })),
    );
  const { handlingSecondsFamily } = metrics;
  return [
    ...(handlingSecondsFamily === null
      ? []
      : histograms({ grpc_server_handling_seconds: ["Latency of RPCs.", handlingSecondsFamily] })),
    ...counters({
      grpc_server_started_total: ["Total RPCs started.", perMethod(metrics.started)],
      grpc_server_handled_total: ["Total RPCs completed, by status code.", handled],
      grpc_server_msg_received_total: ["Messages received.", perMethod(metrics.messagesReceived)],
      grpc_server_msg_sent_total: ["Messages sent.", perMethod(metrics.messagesSent)],
      etcd_network_client_grpc_received_bytes_total: [
        "Total gRPC message bytes received from clients.",
        metrics.receivedBytes,
      ],
      etcd_network_client_grpc_sent_bytes_total: [
        "Total gRPC message bytes sent to clients.",
        metrics.sentBytes,
      ],
      quorate_transport_limit_hits_total: [
        "Total client streams and connections that were closed at a limit of the transport.",
        metrics.limitReports?.transportHits ?? (() => 0),
      ],
    }),
  ];
}

export function clientBufferMetrics(budget: SharedBudget): Metric[] {
  return [
    ...gauges({
      quorate_client_buffer_bytes: [
        "Memory used by open streams, partially received requests and unread responses.",
        () => budget.usedBytes,
      ],
      quorate_client_buffer_limit_bytes: [
        "Limit for quorate_client_buffer_bytes. Above it, the member evicts the clients that have held the most memory for the longest.",
        () => budget.limitBytes,
      ],
    }),
    ...counters({
      quorate_client_buffer_evictions_total: [
        "Total evictions of a connection's requests or responses to free client buffer memory.",
        () => budget.evictionCount,
      ],
    }),
  ];
}

/** Returns the breakdown of resident memory by component. */
export function memoryMetrics(
  mvcc: { readonly indexBytes: number },
  budget: SharedBudget,
): Metric[] {
  return gauges({
    quorate_memory_bytes: [
      "Resident memory by component. 'pages' covers database pages and WAL buffers.",
      () => {
        const { rss, heapTotal, arrayBuffers } = process.memoryUsage();
        const index = mvcc.indexBytes;
        const connections = budget.usedBytes;
        const pages = Math.max(0, arrayBuffers - index - connections);
        const binary = fileBackedRssBytes();
        const other = Math.max(0, rss - index - pages - connections - heapTotal - binary);
        const sizes = { index, pages, connections, heap: heapTotal, binary, other };
        return Object.entries(sizes).map(([component, value]) => ({
          labels: { component },
          value,
        }));
      },
    ],
  });
}

export function streamedResponseMetrics(responses: ResponseScheduler): Metric[] {
  return gauges({
    quorate_streamed_responses: [
      "Number of large Range responses being streamed.",
      () => responses.count,
    ],
  });
}

export function clientLimitMetrics({ rejectedByFlags }: RateLimiter): Metric[] {
  return counters({
    quorate_limit_rejected_requests_total: [
      "Total requests rejected by --connection-limits or --user-limits.",
      rejectedByFlags,
    ],
  });
}

/** Returns the peer traffic metrics, under etcd's etcd_network_* names. */
export function peerNetworkMetrics(m: PeerMetrics): Metric[] {
  return [
    ...gauges({
      etcd_network_active_peers: ["1 for each connected peer.", m.activePeers],
      etcd_network_known_peers: ["1 for each member of the cluster.", m.knownPeers],
      etcd_network_snapshot_send_inflights_total: [
        "Number of snapshots being sent.",
        m.snapshotsSending,
      ],
      etcd_network_snapshot_receive_inflights_total: [
        "Number of snapshots being received.",
        m.snapshotsReceiving,
      ],
    }),
    ...counters({
      etcd_network_disconnected_peers_total: ["Total peer disconnections.", m.disconnectedPeers],
      etcd_network_peer_sent_bytes_total: ["Total bytes sent to a peer.", m.sentBytes],
      etcd_network_peer_received_bytes_total: [
        "Total bytes received from a peer.",
        m.receivedBytes,
      ],
      etcd_network_peer_sent_failures_total: [
        "Total messages that could not be sent to a peer.",
        m.sentFailures,
      ],
      etcd_network_peer_received_failures_total: [
        "Total messages from a peer that could not be read.",
        m.receivedFailures,
      ],
      etcd_network_snapshot_send_success: ["Total snapshots sent.", m.snapshotsSent],
      etcd_network_snapshot_send_failures: [
        "Total failed attempts to send a snapshot.",
        m.snapshotSendFailures,
      ],
      etcd_network_snapshot_receive_success: ["Total snapshots received.", m.snapshotsReceived],
      etcd_network_snapshot_receive_failures: [
        "Total failed attempts to receive a snapshot.",
        m.snapshotReceiveFailures,
      ],
    }),
    ...histograms({
      etcd_network_peer_round_trip_time_seconds: [
        "Round-trip time of peer probes.",
        m.roundTripSeconds,
      ],
      etcd_network_snapshot_send_total_duration_seconds: [
        "Time to send a snapshot.",
        m.snapshotSendSeconds,
      ],
      etcd_network_snapshot_receive_total_duration_seconds: [
        "Time to receive a snapshot.",
        m.snapshotReceiveSeconds,
      ],
    }),
  ];
}

export function eventLoopMetrics(meter: StallMeter): Metric[] {
  return [
    ...histograms({
      quorate_event_loop_task_duration_seconds: [
        "How long a single task blocked the event loop.",
        meter.stepSeconds,
      ],
    }),
    ...gauges({
      quorate_event_loop_longest_task_seconds: [
        "Longest time that a single task blocked the event loop in the last one to two minutes.",
        () => meter.longestSeconds,
      ],
    }),
  ];
}

export function tlsMetrics(expiry: ExpiryMonitor, handshakes: HandshakeQueue): Metric[] {
  return [
    ...gauges({
      quorate_certificate_expiry_timestamp_seconds: [
        "Unix time at which the certificate in a file expires. For a bundle, this is the earliest expiry among the certificates in use. An unusable file does not replace the certificate in use.",
        (includeNames) => expirySamples(expiry.files(), includeNames),
      ],
      quorate_tls_handshakes_pending: [
        "Number of connections waiting for a TLS handshake, on all ports.",
        () => handshakes.size,
      ],
    }),
    ...counters({
      quorate_tls_handshakes_evicted_total: [
        "Total connections evicted because the TLS handshake queue was full.",
        handshakes.evicted,
      ],
    }),
  ];
}

/** A path can reveal the data directory, so without names the label is only the file's name. */
function expirySamples(files: readonly CertificateExpiry[], includeNames: boolean): Sample[] {
  // If two files get the same labels, the one that expires first is added last and wins.
  const samples = new KeyedMap<string, Sample>();
  const latestFirst = files.toSorted((a, b) => b.expiresUnixMs - a.expiresUnixMs);
  for (const expiry of latestFirst) {
    const { port, source } = expiry;
    const file = includeNames ? source : basename(source);
    samples.set(`${port} ${file}`, { labels: { port, file }, value: expiry.expiresUnixMs / 1000 });
  }
  return [...samples.values()];
}
