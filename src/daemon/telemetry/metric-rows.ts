// Exports how many lines the audit log has, and how many the disk was too slow for.

import type { LimitedCallers } from "../../api/caller-limits.ts";
import {
  counters,
  gauges,
  histograms,
  type Metric,
  type Sample,
} from "../../api/metrics/exposition.ts";
import type { SharedBudget } from "../../io/shared-budget.ts";
import type { StallMeter } from "../../io/stall-meter.ts";
import { CODE_COUNT, type GrpcMetrics } from "../../net/grpc/metrics.ts";
import type { ResponseScheduler } from "../../net/http2/response-scheduler.ts";
import type { PeerMetrics } from "../../net/peer/peer-metrics.ts";
import type { CertificateExpiry, ExpiryWatch } from "../../net/tls/expiry-watch.ts";
import type { HandshakeQueue } from "../../net/tls/handshake-queue.ts";
import { CODE_NAMES } from "../../wire/status-text.ts";
import type { AuditFile } from "./audit-file.ts";
import { filePagesBytes } from "./process-facts.ts";

export function auditRows({ written, lost }: AuditFile): Metric[] {
  return counters({
    quorate_audit_lines_written_total: ["Lines written to the audit log.", written],
    quorate_audit_lines_lost_total: [
      "Lines missing in the audit log, because its disk was too slow or has failed.",
      lost,
    ],
  });
}

// Exports grpc_server_* to Prometheus. As in etcd, every method is listed from the start with every
// status code.

export function grpcMetricRows(metrics: GrpcMetrics): Metric[] {
  const labelsOf = (at: number): (readonly [string, string])[] => {
    const { service, method, type } = metrics.methods[at]!;
    return [
      ["grpc_method", method],
      ["grpc_service", service],
      ["grpc_type", type],
    ];
  };
  const perMethod = (values: Float64Array) => (): Sample[] =>
    metrics.methods.map((_, at) => ({ labels: labelsOf(at), value: values[at]! }));
  const handled = (): Sample[] =>
    metrics.methods.flatMap((_, at) =>
      CODE_NAMES.map((name, code) => ({
        labels: [["grpc_code", name] as const, ...labelsOf(at)],
        value: metrics.handled[at * CODE_COUNT + code]!,
      })),
    );
  const row = (name: string, help: string, source: Metric["source"]): Metric => {
    return { name, kind: "counter", help, source };
  };
  const { handlingFamily } = metrics;
  const name = "grpc_server_handling_seconds";
  const help = "Time from the beginning of a call to its end.";
  const times = handlingFamily && [
    { name, kind: "histogram", help, source: handlingFamily } as const,
  ];
  return [
    ...(times ?? []),
    row("grpc_server_started_total", "Calls that have begun.", perMethod(metrics.started)),
    row("grpc_server_handled_total", "Calls that have ended, by status code.", handled),
    row(
      "grpc_server_msg_received_total",
      "Messages received.",
      perMethod(metrics.messagesReceived),
    ),
    row("grpc_server_msg_sent_total", "Messages sent.", perMethod(metrics.messagesSent)),
    row(
      "etcd_network_client_grpc_received_bytes_total",
      "Bytes of messages from clients.",
      metrics.receivedBytes,
    ),
    row(
      "etcd_network_client_grpc_sent_bytes_total",
      "Bytes of messages to clients.",
      metrics.sentBytes,
    ),
  ];
}

// Exports to Prometheus how much memory clients and their large responses use.

export function heldRows(held: SharedBudget): Metric[] {
  return [
    ...gauges({
      quorate_client_held_bytes: [
        "Memory of open streams, incomplete requests and unread responses.",
        () => held.usedBytes,
      ],
      quorate_client_held_limit_bytes: [
        "Value of quorate_client_held_bytes above which those who hold most lose it.",
        () => held.limitBytes,
      ],
    }),
    ...counters({
      quorate_client_held_taken_back_total: [
        "How often a connection lost requests or responses because others needed the memory.",
        () => held.takenBackCount,
      ],
    }),
  ];
}

/** Exports where the resident memory of the process is. */
export function memoryRows(mvcc: { readonly memoryBytes: number }, held: SharedBudget): Metric[] {
  const sample = (part: string, value: number): Sample => ({ labels: [["part", part]], value });
  return gauges({
    quorate_memory_bytes: [
      "Resident memory by what it is for; 'pages' are those of the database and of the log.",
      () => {
        const { rss, heapTotal, arrayBuffers } = process.memoryUsage();
        const index = mvcc.memoryBytes;
        const connections = held.usedBytes;
        const pages = Math.max(0, arrayBuffers - index - connections);
        const program = filePagesBytes();
        const other = Math.max(0, rss - index - pages - connections - heapTotal - program);
        return [
          sample("index", index),
          sample("pages", pages),
          sample("connections", connections),
          sample("heap", heapTotal),
          sample("program", program),
          sample("other", other),
        ];
      },
    ],
  });
}

export function largeResponseRows(responses: ResponseScheduler): Metric[] {
  return gauges({
    quorate_large_answers: ["Large range responses that are being sent.", () => responses.count],
    quorate_large_answer_bytes: [
      "Memory of large range responses that the kernel has not taken yet.",
      () => responses.usedBytes,
    ],
    quorate_large_answer_peak_bytes: [
      "Highest value of quorate_large_answer_bytes since the start.",
      () => responses.peakBytes,
    ],
    quorate_large_answer_limit_bytes: [
      "Value of quorate_large_answer_bytes above which less is built ahead.",
      () => responses.limitBytes,
    ],
  });
}

// Exports how many requests were rejected because of --connection-limits or --user-limits.

export function limitRows({ refused }: LimitedCallers): Metric[] {
  return counters({
    quorate_requests_over_limit_total: [
      "Requests rejected because their connection or user had reached its limit.",
      refused,
    ],
  });
}

// Exports the traffic between members as etcd_network_*, with etcd's names.

export function peerMetricRows(m: PeerMetrics): Metric[] {
  return [
    ...gauges({
      etcd_network_active_peers: ["1 for each other member with a working link.", m.activePeers],
      etcd_network_known_peers: ["1 for each member of the cluster.", m.knownPeers],
      etcd_network_snapshot_send_inflights_total: [
        "Databases that are being sent to another member.",
        m.snapshotsSending,
      ],
      etcd_network_snapshot_receive_inflights_total: [
        "Databases that are being received from another member.",
        m.snapshotsReceiving,
      ],
    }),
    ...counters({
      etcd_network_disconnected_peers_total: [
        "Links to other members that broke.",
        m.disconnectedPeers,
      ],
      etcd_network_peer_sent_bytes_total: ["Bytes sent to another member.", m.sentBytes],
      etcd_network_peer_received_bytes_total: [
        "Bytes received from another member.",
        m.receivedBytes,
      ],
      etcd_network_peer_sent_failures_total: [
        "Messages to another member that could not be sent.",
        m.sentFailures,
      ],
      etcd_network_peer_received_failures_total: [
        "Messages of another member that could not be read.",
        m.receivedFailures,
      ],
      etcd_network_snapshot_send_success: ["Databases that were sent completely.", m.snapshotsSent],
      etcd_network_snapshot_send_failures: [
        "Databases that could not be sent completely.",
        m.snapshotSendFailures,
      ],
      etcd_network_snapshot_receive_success: [
        "Databases that were received completely.",
        m.snapshotsReceived,
      ],
      etcd_network_snapshot_receive_failures: [
        "Databases that could not be received completely.",
        m.snapshotReceiveFailures,
      ],
    }),
    ...histograms({
      etcd_network_peer_round_trip_time_seconds: [
        "Round-trip time of a probe to another member.",
        m.roundTripSeconds,
      ],
      etcd_network_snapshot_send_total_duration_seconds: [
        "Time to send a database.",
        m.snapshotSendSeconds,
      ],
      etcd_network_snapshot_receive_total_duration_seconds: [
        "Time to receive a database.",
        m.snapshotReceiveSeconds,
      ],
    }),
  ];
}

// Exports to Prometheus how long the main thread runs without a pause.

export function stallRows(meter: StallMeter): Metric[] {
  return [
    ...histograms({
      quorate_main_thread_step_seconds: [
        "Time for which the main thread served one event; all others wait meanwhile.",
        meter.seconds,
      ],
    }),
    ...gauges({
      quorate_main_thread_longest_step_seconds: [
        "Longest step of the main thread in the last one to two minutes.",
        () => meter.longestSeconds,
      ],
    }),
  ];
}

// Exports to Prometheus when certificates expire and how many connections are waiting for a TLS
// handshake.

export function tlsRows(expiry: ExpiryWatch, handshakes: HandshakeQueue): Metric[] {
  return [
    ...gauges({
      quorate_certificate_expiry_timestamp_seconds: [
        "Unix time at which the first certificate in use from a file expires. 0 if it has none.",
        () => expiry.files().map(sampleOf),
      ],
      quorate_client_certificate_expiry_timestamp_seconds: [
        "Unix time at which the first certificate of a connected client expires.",
        () =>
          expiry
            .clients()
            .slice(0, 1)
            .map(({ expiresUnixMs }) => ({ labels: [], value: expiresUnixMs / 1000 })),
      ],
      quorate_tls_handshakes: [
        "Connections that wait for their TLS handshake, on all ports.",
        () => handshakes.size,
      ],
    }),
    ...counters({
      quorate_tls_handshakes_evicted_total: [
        "Connections that were closed before their TLS handshake, to make room for others.",
        handshakes.evicted,
      ],
    }),
  ];
}

function sampleOf({ port, source, expiresUnixMs }: CertificateExpiry): Sample {
  return {
    labels: [
      ["port", port],
      ["file", source],
    ],
    value: expiresUnixMs / 1000 || 0,
  };
}
