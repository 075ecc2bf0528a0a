// `etcdctl lease`.

import { goJson } from "../../../base/go-strings.ts";
import type { CommandBody } from "../../../cli/command.ts";
import { parseInt64 } from "../../../cli/go-text.ts";
import type { CallEngine } from "../../../client/rpc/call-engine.ts";
import { errorText } from "../../../client/rpc/error-text.ts";
import { Lease } from "../../../client/rpc/lease.ts";
import { encodeResponseHeader, type ResponseHeader } from "../../../wire/generated/messages/rpc.ts";
import {
  type LeaseGrantResponse,
  type LeaseKeepAliveResponse,
  type LeaseLeasesResponse,
  type LeaseRevokeResponse,
  LeaseRevokeResponse_DESCRIPTOR,
  type LeaseTimeToLiveResponse,
} from "../../../wire/generated/messages/rpc-lease.ts";
import { encodeBase64 } from "../../../wire/json/base64.ts";
import { Code, RpcError } from "../../../wire/status.ts";
import { badArguments, Exit, ExitCode, onlyArgument, parseOrExit } from "../../common/exit.ts";
import {
  confirmationView,
  field,
  headerFields,
  leaseField,
  leaseIdText,
  quotedField,
  type View,
} from "../../common/printers.ts";
import type { CtlSession } from "../session/ctl-session.ts";

/** @throws Exit */
function leaseIdArgument(text: string): bigint {
  return parseOrExit(
    () => parseInt64(text, 16),
    (reason) => badArguments(`bad lease ID arg (${reason}), expecting ID in Hex`),
  );
}

/** Returns a rejection handler that turns an RPC error into etcd's "failed to <action>" message. */
function failedTo(action: string): (error: unknown) => never {
  return (error) => {
    if (!(error instanceof RpcError)) throw error;
    throw new Exit(ExitCode.Error, `failed to ${action} (${errorText(error)})`);
  };
}

/**
 * A rejection handler for the commands in which etcd's etcdctl exits with code 2 on any RPC error.
 */
function badConnection(error: unknown): never {
  throw error instanceof RpcError ? new Exit(ExitCode.BadConnection, errorText(error)) : error;
}

/** Returns the nonzero fields of a header with their names. */
function headerEntries(header: ResponseHeader | undefined): (readonly [string, bigint | number])[] {
  const { clusterId = 0n, memberId = 0n, revision = 0, raftTerm = 0 } = header ?? {};
  const entries = [
    ["cluster_id", clusterId],
    ["member_id", memberId],
    ["revision", revision],
    ["raft_term", raftTerm],
  ] as const;
  return entries.filter(([, value]) => value !== 0 && value !== 0n);
}

/**
 * Formats the header as top-level JSON properties, because Go's lease responses embed the header.
 */
function headerJson(header: ResponseHeader | undefined): string {
  return headerEntries(header)
    .map(([name, value]) => `"${name}":${value},`)
    .join("");
}

/** Formats a header for an error message like Go's prototext. */
function headerText(header: ResponseHeader | undefined): string {
  if (header === undefined) return "<nil>";
  return headerEntries(header)
    .map(([name, value]) => `${name}:${value}`)
    .join("  ");
}

/** With `-w protobuf`, etcd's etcdctl prints only the header of most lease responses. */
function headerProtobuf(header: ResponseHeader | undefined): Required<Pick<View, "protobuf">> {
  return { protobuf: () => (header === undefined ? [] : [encodeResponseHeader(header)]) };
}

function grantView({ header, id, ttl, error }: LeaseGrantResponse): View {
  return {
    ...headerProtobuf(header),
    simple: () => [`lease ${leaseIdText(id)} granted with TTL(${ttl}s)\n`],
    json: () => [`{${headerJson(header)}"ID":${id},"TTL":${ttl},"Error":${goJson(error)}}\n`],
    fields: (style) => [
      headerFields(header, style),
      leaseField("ID", id, style),
      field("TTL", ttl),
    ],
  };
}

export const leaseGrant: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const text = onlyArgument(args, "lease grant command needs TTL argument");
    const ttl = parseOrExit(
      () => Number(parseInt64(text)),
      (reason) => badArguments(`bad TTL (${reason})`),
    );
    const lease = new Lease(await session.client());
    const pendingGrant = lease.leaseGrant({ ttl }, session.callOptions);
    session.show(grantView(await pendingGrant.catch(failedTo("grant lease"))));
  },
};

function keepAliveView({ header, id, ttl }: LeaseKeepAliveResponse): View {
  return {
    ...headerProtobuf(header),
    simple: () => [`lease ${leaseIdText(id)} keepalived with TTL(${ttl})\n`],
    json: () => [`{${headerJson(header)}"ID":${id},"TTL":${ttl}}\n`],
    fields: (style) => [
      headerFields(header, style),
      leaseField("ID", id, style),
      field("TTL", ttl),
    ],
  };
}

/** How long to wait before reopening a lost stream. */
const RETRY_MS = 500;

/**
 * Renews the lease three times per TTL and prints each response. Returns when the lease has
 * expired.
 */
async function keepAlive(session: CtlSession, engine: CallEngine, id: bigint): Promise<void> {
  const lease = new Lease(engine);
  for (;;) {
    const stream = await lease.leaseKeepAlive();
    try {
      for (;;) {
        stream.send({ id });
        const response = await stream.next();
        if (response === undefined) break;
        if (response.ttl <= 0) return;
        session.show(keepAliveView(response));
        await session.deps.sleep((response.ttl * 1000) / 3);
      }
    } catch (error) {
      // A member that shuts down closes its streams. Try another one.
      if (!(error instanceof RpcError) || error.code !== Code.Unavailable) throw error;
    } finally {
      stream.cancel();
    }
    await session.deps.sleep(RETRY_MS);
  }
}

export const leaseKeepAlive: CommandBody<CtlSession> = {
  prepare(flags) {
    const once = flags.boolean("once", false, "renew the lease once and exit");
    return async (session, args) => {
      const id = leaseIdArgument(
        onlyArgument(args, "lease keep-alive command needs lease ID as argument"),
      );
      const engine = await session.client();
      if (once.value) {
        const pendingRenewal = new Lease(engine).leaseKeepAliveOnce(id, session.callOptions);
        session.show(keepAliveView(await pendingRenewal.catch(badConnection)));
        return;
      }
      await keepAlive(session, engine, id).catch(badConnection);
      session.print(`lease ${leaseIdText(id)} expired or revoked.\n`);
    };
  },
};

function listView({ header, leases }: LeaseLeasesResponse): View {
  return {
    ...headerProtobuf(header),
    simple: () => [
      `found ${leases.length} leases\n`,
      ...leases.map(({ id }) => `${leaseIdText(id)}\n`),
    ],
    json: () => {
      const ids = leases.map(({ id }) => `{"id":${id}}`).join(",");
      return [`{${headerJson(header)}"leases":[${ids}]}\n`];
    },
    fields: (style) => [
      headerFields(header, style),
      ...leases.map(({ id }) => leaseField("ID", id, style)),
    ],
  };
}

export const leaseList: CommandBody<CtlSession> = {
  prepare: () => async (session) => {
    const lease = new Lease(await session.client());
    session.show(listView(await lease.leaseLeases(session.callOptions).catch(badConnection)));
  },
};

/**
 * etcd's etcdctl cannot encode the response of `lease revoke -w protobuf`. This function reproduces
 * its error. The message includes a pointer, for which we print the base address of Go's heap.
 */
function protobufUnsupportedError({ header }: LeaseRevokeResponse): Exit {
  const dump = `&{{{} [] [] 0xc000000000} ${headerText(header)} [] 0}`;
  const type = "*clientv3.LeaseRevokeResponse";
  return new Exit(ExitCode.BadFeature, `marshal unsupported for type ${type} (${dump})`);
}

export const leaseRevoke: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const id = leaseIdArgument(onlyArgument(args, "lease revoke command needs 1 argument"));
    const lease = new Lease(await session.client());
    const pendingRevoke = lease.leaseRevoke({ id }, session.callOptions);
    const response = await pendingRevoke.catch(failedTo("revoke lease"));
    session.show({
      ...confirmationView(
        response,
        LeaseRevokeResponse_DESCRIPTOR,
        `lease ${leaseIdText(id)} revoked`,
      ),
      protobuf: () => {
        throw protobufUnsupportedError(response);
      },
    });
  },
};

function simpleText(response: LeaseTimeToLiveResponse, withKeys: boolean): string {
  const { id, ttl, grantedTTL, keys } = response;
  // The server does not distinguish a lease that never existed from an expired one.
  if (grantedTTL === 0 && ttl === -1) return `lease ${leaseIdText(id)} already expired\n`;
  const names = keys.map((key) => Buffer.from(key).toString()).join(" ");
  const attached = withKeys ? `, attached keys([${names}])` : "";
  return `lease ${leaseIdText(id)} granted with TTL(${grantedTTL}s), remaining(${ttl}s)${attached}\n`;
}

function timeToLiveView(response: LeaseTimeToLiveResponse, withKeys: boolean): View {
  const { header, id, ttl, grantedTTL, keys } = response;
  const keysJson =
    keys.length === 0 ? "null" : `["${keys.map((key) => encodeBase64(key)).join('","')}"]`;
  return {
    ...headerProtobuf(header),
    // Return a Buffer, because control characters in strings are escaped when they are printed, and
    // scripts must get the same keys as from etcd.
    simple: () => [Buffer.from(simpleText(response, withKeys))],
    json: () => [
      `{${headerJson(header)}"id":${id},"ttl":${ttl},"granted-ttl":${grantedTTL},` +
        `"keys":${keysJson}}\n`,
    ],
    fields: (style) => [
      headerFields(header, style),
      leaseField("ID", id, style),
      field("TTL", ttl),
      field("GrantedTTL", grantedTTL),
      ...keys.map((key) => quotedField("Key", key)),
    ],
  };
}

export const leaseTimeToLive: CommandBody<CtlSession> = {
  prepare(flags) {
    const keys = flags.boolean("keys", false, "also list the attached keys");
    return async (session, args) => {
      const id = leaseIdArgument(
        onlyArgument(args, "lease timetolive command needs lease ID as argument"),
      );
      const lease = new Lease(await session.client());
      const pendingResponse = lease.leaseTimeToLive({ id, keys: keys.value }, session.callOptions);
      session.show(timeToLiveView(await pendingResponse.catch(badConnection), keys.value));
    };
  },
};
