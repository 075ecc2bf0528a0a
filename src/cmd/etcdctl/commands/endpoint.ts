// `etcdctl endpoint`, which queries each endpoint separately, or each member with `--cluster`.

import { formatDuration } from "../../../base/duration-text.ts";
import { goJson } from "../../../base/go-strings.ts";
import { humanSize } from "../../../base/human-size.ts";
import type { CommandBody } from "../../../cli/command.ts";
import { bytes } from "../../../client/rpc/bytes.ts";
import { mayCarryCredentials } from "../../../client/rpc/endpoint.ts";
import { errorText } from "../../../client/rpc/error-text.ts";
import { Cluster } from "../../../client/rpc/generated/cluster.ts";
import { Maintenance } from "../../../client/rpc/generated/maintenance.ts";
import { Kv } from "../../../client/rpc/kv.ts";
import { Errors } from "../../../wire/errors.ts";
import {
  AlarmAction,
  AlarmType_DESCRIPTOR,
  type HashKVResponse,
  HashKVResponse_DESCRIPTOR,
  type StatusResponse,
  StatusResponse_DESCRIPTOR,
} from "../../../wire/generated/messages/rpc-maintenance.ts";
import { isError, RpcError } from "../../../wire/status.ts";
import { Exit, ExitCode } from "../../common/exit.ts";
import {
  boxTable,
  field,
  headerFields,
  messageJson,
  quotedField,
  type Style,
  type View,
} from "../../common/printers.ts";
import { type CtlSession, hasCredentials } from "../session/ctl-session.ts";

/**
 * Returns the configured endpoints or, with `cluster`, the client URLs of all members.
 * @throws Exit
 */
export async function selectEndpoints(
  session: CtlSession,
  options: { cluster: boolean },
): Promise<readonly string[]> {
  const config = await session.config();
  if (!options.cluster) return config.endpoints;
  const isUsable = (url: string): boolean =>
    !hasCredentials(config) || mayCarryCredentials(url, config.endpoints, config.tls);
  const cluster = new Cluster(await session.client());
  try {
    const { members } = await cluster.memberList({ linearizable: true }, session.callOptions);
    // A member without a usable URL stays in the list, so that the command reports it.
    return members.flatMap(({ clientURLs }) =>
      clientURLs.some(isUsable) ? clientURLs.filter(isUsable) : clientURLs,
    );
  } catch (error) {
    if (!(error instanceof RpcError)) throw error;
    throw new Exit(
      ExitCode.Error,
      `failed to fetch endpoints from etcd cluster member list: ${errorText(error)}`,
    );
  }
}

interface EndpointHash {
  readonly endpoint: string;
  readonly hash: HashKVResponse;
}

function hashRow({ endpoint, hash }: EndpointHash): string[] {
  return [endpoint, String(hash.hash), String(hash.hashRevision)];
}

function hashJson({ endpoint, hash }: EndpointHash): string {
  const message = messageJson(HashKVResponse_DESCRIPTOR, hash);
  return `{"Endpoint":${goJson(endpoint)},"HashKV":${message}}`;
}

function hashView(all: readonly EndpointHash[]): View {
  return {
    simple: () => all.map((item) => `${hashRow(item).join(", ")}\n`),
    // Go's etcdctl prints an empty list as null.
    json: () => [all.length === 0 ? "null\n" : `[${all.map(hashJson).join(",")}]\n`],
    table: () => [boxTable(["endpoint", "hash", "hash revision"], all.map(hashRow))],
    fields: (style) =>
      all.map(
        ({ endpoint, hash }) =>
          headerFields(hash.header, style) +
          quotedField("Endpoint", endpoint) +
          field("Hash", hash.hash) +
          `${field("HashRevision", hash.hashRevision)}\n`,
      ),
  };
}

export const endpointHashKv: CommandBody<CtlSession> = {
  prepare(flags) {
    const rev = flags.integer("rev", 0n, "last revision to hash (default: the latest)");
    return async (session) => {
      const endpoints = await selectEndpoints(session, { cluster: session.isFlagTrue("cluster") });
      const all: EndpointHash[] = [];
      let failure: string | undefined;
      for (const endpoint of endpoints) {
        const maintenance = new Maintenance(await session.clientFor(endpoint));
        try {
          const request = { revision: Number(rev.value) };
          all.push({ endpoint, hash: await maintenance.hashKV(request, session.callOptions) });
        } catch (error) {
          failure = errorText(error);
          session.console.err(`Failed to get the hash of endpoint ${endpoint} (${failure})\n`);
        }
      }
      session.show(hashView(all));
      if (failure !== undefined) throw new Exit(ExitCode.Error, failure);
    };
  },
};

interface EndpointHealth {
  readonly endpoint: string;
  readonly took: string;
  /** "" if healthy. */
  readonly error: string;
}

/** An endpoint is healthy if a linearizable read succeeds and no alarm is raised. */
async function checkHealth(session: CtlSession, endpoint: string): Promise<EndpointHealth> {
  const startMs = session.deps.nowMs();
  const took = (): string => formatDuration((session.deps.nowMs() - startMs) * 1e6);
  try {
    const config = await session.config();
    const engine = await session.openClient(
      { ...config, endpoints: [endpoint] },
      /* loggerName */ "client",
    );
    try {
      await new Kv(engine).range({ key: bytes("health") }, session.callOptions);
    } catch (error) {
      // A permission error proves that the cluster works.
      if (!isError(error, Errors.PermissionDenied)) throw error;
    }
    const latency = took();
    const { alarms } = await new Maintenance(engine)
      .alarm({ action: AlarmAction.GET }, session.callOptions)
      .catch(() => Promise.reject(new Exit(ExitCode.Error, "Unable to fetch the alarm list")));
    if (alarms.length === 0) return { endpoint, took: latency, error: "" };
    const names = alarms.map(({ alarm }) => `${AlarmType_DESCRIPTOR.nameOf.get(alarm)} `);
    return { endpoint, took: latency, error: `Active Alarm(s): ${names.join("")}` };
  } catch (error) {
    return { endpoint, took: took(), error: errorText(error) };
  }
}

function healthJson({ endpoint, took, error }: EndpointHealth): string {
  const errorField = error === "" ? "" : `,"error":${goJson(error)}`;
  const head = `{"endpoint":${goJson(endpoint)},"health":${error === ""}`;
  return `${head},"took":${goJson(took)}${errorField}}`;
}

function healthView(session: CtlSession, all: readonly EndpointHealth[]): View {
  return {
    simple: () =>
      all.flatMap(({ endpoint, took, error }) => {
        if (error === "") {
          return [`${endpoint} is healthy: successfully committed proposal: took = ${took}\n`];
        }
        session.console.err(`${endpoint} is unhealthy: failed to commit proposal: ${error}\n`);
        return [];
      }),
    json: () => [`[${all.map(healthJson).join(",")}]\n`],
    table: () => [
      boxTable(
        ["endpoint", "health", "took", "error"],
        all.map(({ endpoint, took, error }) => [endpoint, String(error === ""), took, error]),
      ),
    ],
    fields: () =>
      all.map(
        ({ endpoint, took, error }) =>
          quotedField("Endpoint", endpoint) +
          field("Health", error === "") +
          field("Took", took) +
          `${field("Error", error)}\n`,
      ),
  };
}

export const endpointHealth: CommandBody<CtlSession> = {
  prepare: () => async (session) => {
    const endpoints = await selectEndpoints(session, { cluster: session.isFlagTrue("cluster") });
    const all: EndpointHealth[] = [];
    // Results are listed in the order in which the endpoints respond.
    await Promise.all(endpoints.map(async (item) => all.push(await checkHealth(session, item))));
    session.show(healthView(session, all));
    if (all.some(({ error }) => error !== "")) throw new Exit(ExitCode.Error, "unhealthy cluster");
  },
};

interface EndpointStatus {
  readonly endpoint: string;
  readonly status: StatusResponse;
}

const STATUS_HEADERS = [
  "endpoint",
  "ID",
  "version",
  "storage version",
  "db size",
  "in use",
  "percentage not in use",
  "quota",
  "is leader",
  "is learner",
  "raft term",
  "raft index",
  "raft applied index",
  "errors",
  "downgrade target version",
  "downgrade enabled",
];

function percentFree(status: StatusResponse): string {
  if (status.dbSize === 0) return "0%";
  return `${100 - Math.floor((status.dbSizeInUse * 100) / status.dbSize)}%`;
}

function statusRow({ endpoint, status }: EndpointStatus): string[] {
  const memberId = status.header?.memberId ?? 0n;
  return [
    endpoint,
    memberId.toString(16),
    status.version,
    status.storageVersion,
    humanSize(status.dbSize),
    humanSize(status.dbSizeInUse),
    percentFree(status),
    humanSize(status.dbSizeQuota),
    String(status.leader === memberId),
    String(status.isLearner),
    String(status.raftTerm),
    String(status.raftIndex),
    String(status.raftAppliedIndex),
    status.errors.join(", "),
    status.downgradeInfo?.targetVersion ?? "",
    String(status.downgradeInfo?.enabled ?? false),
  ];
}

function statusFields({ endpoint, status }: EndpointStatus, style: Style): string {
  return (
    headerFields(status.header, style) +
    quotedField("Version", status.version) +
    quotedField("StorageVersion", status.storageVersion) +
    field("DBSize", status.dbSize) +
    field("DBSizeInUse", status.dbSizeInUse) +
    field("DBSizeQuota", status.dbSizeQuota) +
    field("Leader", status.leader) +
    field("IsLearner", status.isLearner) +
    field("RaftIndex", status.raftIndex) +
    field("RaftAppliedIndex", status.raftAppliedIndex) +
    field("Errors", `[${status.errors.join(" ")}]`) +
    quotedField("Endpoint", endpoint) +
    quotedField("DowngradeTargetVersion", status.downgradeInfo?.targetVersion ?? "") +
    `${field("DowngradeEnabled", status.downgradeInfo?.enabled ?? false)}\n`
  );
}

function statusJson({ endpoint, status }: EndpointStatus): string {
  const message = messageJson(StatusResponse_DESCRIPTOR, status);
  return `{"Endpoint":${goJson(endpoint)},"Status":${message}}`;
}

function statusView(all: readonly EndpointStatus[]): View {
  return {
    simple: () => all.map((item) => `${statusRow(item).join(", ")}\n`),
    json: () => [all.length === 0 ? "null\n" : `[${all.map(statusJson).join(",")}]\n`],
    table: () => [boxTable(STATUS_HEADERS, all.map(statusRow))],
    fields: (style) => all.map((item) => statusFields(item, style)),
  };
}

export const endpointStatus: CommandBody<CtlSession> = {
  long: `Prints the status of each endpoint.

The simple format has one line per endpoint: endpoint, member ID, version, storage version,
database size, size in use, percentage not in use, quota, is leader, is learner, raft term, raft
index, raft applied index, errors, downgrade target version, downgrade enabled.`,
  prepare: () => async (session) => {
    const endpoints = await selectEndpoints(session, { cluster: session.isFlagTrue("cluster") });
    const all: EndpointStatus[] = [];
    let failed = false;
    for (const endpoint of endpoints) {
      const maintenance = new Maintenance(await session.clientFor(endpoint));
      try {
        all.push({ endpoint, status: await maintenance.status(session.callOptions) });
      } catch (error) {
        failed = true;
        session.console.err(
          `Failed to get the status of endpoint ${endpoint} (${errorText(error)})\n`,
        );
      }
    }
    session.show(statusView(all));
    if (failed) throw new Exit(ExitCode.Error);
  },
};
