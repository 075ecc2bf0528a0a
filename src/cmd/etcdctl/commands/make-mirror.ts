// `etcdctl make-mirror` replicates a key range to another cluster in two phases:
//
//   initial sync   paginated range at revision R ─► one put per key
//   updates        watch from R + 1              ─► one transaction per revision
//
// The pages and the watch are both read from the beginning, as fast as the source sends them,
// because the source may be compacted long before a slow destination has caught up.
//
// A revision with more than --max-txn-ops changes is split into several transactions, so it is not
// applied atomically.

import { bytesOf } from "../../../base/byte-text.ts";
import { isUnselectedControlKey } from "../../../base/control-prefix.ts";
import type { CommandBody } from "../../../cli/command.ts";
import type { FlagSet } from "../../../cli/flag-set.ts";
import type { CallEngine } from "../../../client/rpc/call-engine.ts";
import type { ClientOptions } from "../../../client/rpc/dial.ts";
import { errorText } from "../../../client/rpc/error-text.ts";
import { prefixEnd, SMALLEST_KEY } from "../../../client/rpc/key-range.ts";
import { type Page, readPages } from "../../../client/rpc/pager.ts";
import { CheckedKv } from "../../../client/rpc/response-checks.ts";
import { estimateResponseBytes } from "../../../client/rpc/shared-watch.ts";
import { Watcher } from "../../../client/rpc/watcher.ts";
import { Errors } from "../../../wire/errors.ts";
import { type Event, EventType } from "../../../wire/generated/messages/kv.ts";
import type { RequestOpInit } from "../../../wire/generated/messages/rpc-txn.ts";
import type { WatchResponse } from "../../../wire/generated/messages/rpc-watch.ts";
import { badArguments, Exit, ExitCode, onlyArgument } from "../../common/exit.ts";
import { readAhead } from "../../common/read-ahead.ts";
import { type CtlSession, logLine, tlsOptions, userAndPassword } from "../session/ctl-session.ts";

/** Keys per request, if the source cannot stream. */
const PAGE_KEYS = 1000;

/** The estimated memory of a decoded key-value pair, without its bytes. */
const PAIR_OVERHEAD_BYTES = 256;

/** Interval between progress reports. */
const REPORT_MS = 30_000;

type MirrorFlags = ReturnType<typeof mirrorFlags>;

function mirrorFlags(set: FlagSet) {
  return {
    prefix: set.string("prefix", "", "prefix of the keys to mirror"),
    destPrefix: set.string("dest-prefix", "", "replace --prefix with this at the destination"),
    noDestPrefix: set.boolean("no-dest-prefix", false, "strip --prefix at the destination"),
    rev: set.integer("rev", 0n, "skip the initial sync and start at this revision"),
    maxTxnOps: set.unsigned("max-txn-ops", 128n, "maximum operations per destination transaction"),
    cert: set.string("dest-cert", "", "client certificate file for the destination"),
    key: set.string("dest-key", "", "private key file for --dest-cert"),
    cacert: set.string("dest-cacert", "", "CA bundle for verifying the destination"),
    insecureTransport: set.boolean(
      "dest-insecure-transport",
      true,
      "connect to the destination without TLS",
    ),
    user: set.string("dest-user", "", "username[:password] for the destination"),
    password: set.string("dest-password", "", "password for --dest-user"),
  };
}

async function destinationOptions(
  session: CtlSession,
  flags: MirrorFlags,
  destination: string,
): Promise<ClientOptions> {
  const config = await session.config();
  const unreachable = new Set<string>();
  return {
    ...config,
    endpoints: destination.split(",").filter((endpoint) => endpoint.trim() !== ""),
    // Writes wait for a connection indefinitely, so report each outage once.
    onState: ({ text }, state, error) => {
      if (state === "ready") unreachable.delete(text);
      if (state !== "failed" || unreachable.has(text)) return;
      unreachable.add(text);
      const message = "destination is unreachable; retrying";
      session.console.err(
        logLine("warn", /* name */ "", "make-mirror.ts", message, { endpoint: text, error }),
      );
    },
    tls: await tlsOptions({ ...flags, skipVerify: false, serverName: undefined }),
    username: undefined,
    password: undefined,
    token: undefined,
    ...(await userAndPassword(session.console, flags, "Destination Password: ")),
  };
}

/**
 * Reports whether --rev skips the initial sync. With `--rev=1`, the sync still runs, because there
 * is no earlier revision to skip.
 */
function skipsInitialSync(flags: MirrorFlags): boolean {
  return flags.rev.value > 1n;
}

/** Returns the prefix that replaces --prefix at the destination. */
function destinationPrefix(flags: MirrorFlags): string {
  if (flags.destPrefix.value !== "") return flags.destPrefix.value;
  // As in etcd's etcdctl, a --rev that skips the initial sync also strips the prefix, even without
  // --no-dest-prefix.
  return flags.noDestPrefix.value || skipsInitialSync(flags) ? "" : flags.prefix.value;
}

function estimatePageBytes({ kvs }: Page): number {
  return kvs.reduce(
    (sum, { key, value }) => sum + PAIR_OVERHEAD_BYTES + key.length + value.length,
    0,
  );
}

class Mirror {
  copiedKeyCount = 0;
  isStopped = false;
  readonly #source: CallEngine;
  readonly #destination: CheckedKv;
  readonly #sourcePrefix: Uint8Array;
  readonly #destinationPrefix: Uint8Array;
  readonly #range: { key: Uint8Array; rangeEnd: Uint8Array };
  readonly #maxTxnOps: number;

  constructor(source: CallEngine, destination: CallEngine, flags: MirrorFlags) {
    this.#source = source;
    this.#destination = new CheckedKv(destination);
    const key = bytesOf(flags.prefix.value);
    this.#sourcePrefix = key;
    this.#destinationPrefix = bytesOf(destinationPrefix(flags));
    this.#range = {
      key: key.length === 0 ? SMALLEST_KEY : key,
      rangeEnd: prefixEnd(key),
    };
    this.#maxTxnOps = Math.max(1, Number(flags.maxTxnOps.value));
  }

  /** Copies the existing keys, then replicates their changes. @throws Exit when the watch ends */
  async copyAndFollow(): Promise<never> {
    const sizes = { firstKeys: PAGE_KEYS, maxKeys: PAGE_KEYS };
    const pages = readPages(new CheckedKv(this.#source), this.#range, sizes);
    let changes: AsyncIterable<WatchResponse> | undefined;
    for await (const page of readAhead(pages, estimatePageBytes)) {
      changes ??= this.#watch(page.revision + 1);
      for (const { key, value } of page.kvs) {
        if (!this.#isMirrored(key)) continue;
        await this.#destination.put({ key: this.#rename(key), value });
        this.copiedKeyCount++;
      }
    }
    return this.#replicate(changes!);
  }

  /** Replicates all changes starting at `startRevision`. @throws Exit when the watch ends */
  follow(startRevision: number): Promise<never> {
    return this.#replicate(this.#watch(startRevision));
  }

  #watch(startRevision: number): AsyncIterable<WatchResponse> {
    const watcher = new Watcher(this.#source, { ...this.#range, startRevision });
    return readAhead(watcher, estimateResponseBytes);
  }

  #rename(key: Uint8Array): Uint8Array {
    return Buffer.concat([this.#destinationPrefix, key.subarray(this.#sourcePrefix.length)]);
  }

  /**
   * Quotas and throttles are read and written only if the prefix on that side selects them. They
   * could reject the mirror's own writes, and any user of the source could create one by a rename.
   */
  #isMirrored(key: Uint8Array): boolean {
    return (
      !isUnselectedControlKey(key, this.#sourcePrefix) &&
      !isUnselectedControlKey(this.#rename(key), this.#destinationPrefix)
    );
  }

  async #replicate(changes: AsyncIterable<WatchResponse>): Promise<never> {
    for await (const response of changes) {
      if (response.canceled) {
        const text =
          response.compactRevision > 0 ? Errors.Compacted.message : response.cancelReason;
        throw new Exit(ExitCode.Error, text);
      }
      let at = 0;
      while (at < response.events.length) {
        const revision = response.events[at]!.kv?.modRevision;
        let end = at + 1;
        while (response.events[end]?.kv?.modRevision === revision && end < response.events.length)
          end++;
        await this.#apply(
          response.events.slice(at, end).filter(({ kv }) => kv && this.#isMirrored(kv.key)),
        );
        at = end;
      }
    }
    throw new Exit(ExitCode.Error, "the watch was closed by the server");
  }

  async #apply(events: readonly Event[]): Promise<void> {
    for (let at = 0; at < events.length; at += this.#maxTxnOps) {
      const part = events.slice(at, at + this.#maxTxnOps);
      await this.#destination.txn({ success: part.map((event) => this.#operation(event)) });
      this.copiedKeyCount += part.length;
    }
  }

  #operation({ type, kv }: Event): RequestOpInit {
    const key = this.#rename(kv?.key ?? new Uint8Array(0));
    if (type === EventType.DELETE) return { requestDeleteRange: { key } };
    return { requestPut: { key, value: kv?.value } };
  }
}

/** Periodically prints the number of keys copied, until the mirror stops. */
async function reportPeriodically(session: CtlSession, mirror: Mirror): Promise<void> {
  for (;;) {
    await session.deps.sleep(REPORT_MS);
    if (mirror.isStopped) return;
    session.print(`${mirror.copiedKeyCount}\n`);
  }
}

export const makeMirrorCommand: CommandBody<CtlSession> = {
  long: `Copies keys to another cluster, then replicates their changes until it is interrupted.

The destination is an endpoint, or a comma-separated list of endpoints in the same cluster.
The number of keys copied so far is printed every 30 seconds.`,
  prepare(set) {
    const flags = mirrorFlags(set);
    return async (session, args) => {
      const endpoint = onlyArgument(args, "make-mirror takes one destination argument");
      if (flags.destPrefix.value !== "" && flags.noDestPrefix.value) {
        throw badArguments(
          "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        );
      }
      const options = await destinationOptions(session, flags, endpoint);
      const destination = await session.openOtherCluster(options, /* loggerName */ "etcd-client");
      const mirror = new Mirror(await session.client(), destination, flags);
      void reportPeriodically(session, mirror);
      try {
        if (skipsInitialSync(flags)) await mirror.follow(Number(flags.rev.value));
        else await mirror.copyAndFollow();
      } catch (error) {
        throw error instanceof Exit ? error : new Exit(ExitCode.Error, errorText(error));
      } finally {
        mirror.isStopped = true;
      }
    };
  },
};
