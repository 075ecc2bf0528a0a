// Parses a scenario line into a command, and builds the RPC request for it.

import type { MemberRecord } from "../../../src/state/members.ts";
import {
  encodeMemberAddRequest,
  encodeMemberUpdateRequest,
} from "../../../src/wire/generated/messages/rpc-cluster.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseRevokeRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";

export interface Command {
  readonly command: string;
  readonly args: readonly string[];
  /** `name=value` arguments with a known name; numbers are converted. */
  readonly options: Readonly<Record<string, string | number | boolean>>;
}

const OPTIONS =
  /^(via|expect|keep|from|revision|lease|maxSnapshots|walCatchupBytes|snapshot\w+|backend\w+|compaction\w+|strict\w+|\w+Ms|\w+Wals|preVote|keysPerStep)=/;
const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

/**
 * Returns undefined for blank and comment lines. In option values, underscores stand for spaces.
 */
export function parseCommand(line: string): Command | undefined {
  const words = line.replace(/#.*/, "").trim().split(/\s+/);
  const [command, ...rest] = words;
  if (command === undefined || command === "") return undefined;
  const args = rest.filter((word) => !OPTIONS.test(word));
  const options = Object.fromEntries(
    rest
      .filter((word) => OPTIONS.test(word))
      .map((word) => {
        const [name, value] = word.split("=") as [string, string];
        return [name, parseValue(value.replaceAll("_", " "))];
      }),
  );
  return { command, args, options };
}

function parseValue(text: string): string | number | boolean {
  if (text === "true" || text === "false") return text === "true";
  return /^\d+$/.test(text) ? Number(text) : text;
}

/** Expands repetitions: "x*3" becomes "xxx". */
function expandValue(value: string): string {
  const [, letter, count] = /^(.)\*(\d+)$/.exec(value) ?? [];
  return letter === undefined ? value : letter.repeat(Number(count));
}

export function requestOf(
  { command, args, options }: Command,
  members: readonly MemberRecord[],
): { path: string; request: Uint8Array } {
  const [key, value] = (args[0] ?? "").split("=") as [string, string | undefined];
  switch (command) {
    case "put": {
      const request = encodePutRequest({
        key: bytes(key),
        value: bytes(expandValue(value ?? "")),
        lease: BigInt(options["lease"] ?? 0),
      });
      return { path: "/etcdserverpb.KV/Put", request };
    }
    case "del":
      return {
        path: "/etcdserverpb.KV/DeleteRange",
        request: encodeDeleteRangeRequest({ key: bytes(key) }),
      };
    case "compact":
      return {
        path: "/etcdserverpb.KV/Compact",
        request: encodeCompactionRequest({ revision: Number(key) }),
      };
    case "lease":
      return {
        path: "/etcdserverpb.Lease/LeaseGrant",
        request: encodeLeaseGrantRequest({ id: BigInt(key), ttl: Number(args[1]) }),
      };
    case "revoke":
      return {
        path: "/etcdserverpb.Lease/LeaseRevoke",
        request: encodeLeaseRevokeRequest({ id: BigInt(key) }),
      };
    case "update": {
      const { id } = members.find(({ peerUrls }) => peerUrls.includes(args[0]!))!;
      const request = encodeMemberUpdateRequest({ id, peerURLs: [args[1]!] });
      return { path: "/etcdserverpb.Cluster/MemberUpdate", request };
    }
    case "learner":
      return {
        path: "/etcdserverpb.Cluster/MemberAdd",
        request: encodeMemberAddRequest({ peerURLs: [args[0]!], isLearner: true }),
      };
    case "get":
      return { path: "/etcdserverpb.KV/Range", request: encodeRangeRequest({ key: bytes(key) }) };
    default:
      throw new Error(`no such request: ${command}`);
  }
}
