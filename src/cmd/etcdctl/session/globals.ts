// The global etcdctl flags. They are listed by `etcdctl options` but hidden from per-command help.

import { type Flag, FlagSet } from "../../../cli/flag-set.ts";

export interface CtlGlobals {
  readonly flags: FlagSet;
  readonly endpoints: Flag<readonly string[]>;
  readonly debug: Flag<boolean>;
  readonly writeOut: Flag<string>;
  readonly hex: Flag<boolean>;
  readonly dialTimeoutNs: Flag<number>;
  readonly commandTimeoutNs: Flag<number>;
  readonly keepaliveTimeNs: Flag<number>;
  readonly keepaliveTimeoutNs: Flag<number>;
  readonly maxRequestBytes: Flag<bigint>;
  readonly maxReceiveBytes: Flag<bigint>;
  readonly insecureTransport: Flag<boolean>;
  readonly insecureDiscovery: Flag<boolean>;
  readonly insecureSkipTlsVerify: Flag<boolean>;
  readonly cert: Flag<string>;
  readonly key: Flag<string>;
  readonly cacert: Flag<string>;
  readonly jwtToken: Flag<string>;
  readonly user: Flag<string>;
  readonly password: Flag<string>;
  readonly discoverySrv: Flag<string>;
  readonly discoverySrvName: Flag<string>;
}

const SECOND_NS = 1e9;

export function defineGlobals(): CtlGlobals {
  const set = new FlagSet({ hidden: true });
  return {
    flags: set,
    endpoints: set.strings("endpoints", ["127.0.0.1:2379"], "endpoints to connect to"),
    debug: set.boolean("debug", false, "enable client debug logging"),
    writeOut: set.string(
      "write-out",
      "simple",
      "output format: fields, json, protobuf, simple, table",
      { short: "w" },
    ),
    hex: set.boolean("hex", false, "print bytes and IDs in hexadecimal"),
    dialTimeoutNs: set.durationNs(
      "dial-timeout",
      2 * SECOND_NS,
      "timeout for establishing a connection",
    ),
    commandTimeoutNs: set.durationNs(
      "command-timeout",
      5 * SECOND_NS,
      "timeout for short-running commands, excluding the dial timeout",
    ),
    keepaliveTimeNs: set.durationNs(
      "keepalive-time",
      2 * SECOND_NS,
      "interval between keepalive pings during a call",
    ),
    keepaliveTimeoutNs: set.durationNs(
      "keepalive-timeout",
      6 * SECOND_NS,
      "timeout for keepalive pings",
    ),
    maxRequestBytes: set.integer(
      "max-request-bytes",
      0n,
      "maximum request size in bytes (0 means 2 MiB)",
    ),
    maxReceiveBytes: set.integer(
      "max-recv-bytes",
      0n,
      "maximum response size in bytes (0 means unlimited)",
    ),
    insecureTransport: set.boolean(
      "insecure-transport",
      true,
      "connect without TLS unless an https endpoint or a certificate is given",
    ),
    insecureDiscovery: set.boolean(
      "insecure-discovery",
      true,
      "accept SRV records that point to endpoints without TLS",
    ),
    insecureSkipTlsVerify: set.boolean(
      "insecure-skip-tls-verify",
      false,
      "skip verification of the server certificate (for testing only)",
    ),
    cert: set.string("cert", "", "client certificate file"),
    key: set.string("key", "", "private key file for --cert"),
    cacert: set.string("cacert", "", "CA bundle for verifying server certificates"),
    jwtToken: set.string("auth-jwt-token", "", "JWT for authentication"),
    user: set.string("user", "", "username[:password] (prompts if the password is omitted)"),
    password: set.string("password", "", "password for --user"),
    discoverySrv: set.string(
      "discovery-srv",
      "",
      "domain to query for the endpoints' SRV records",
      { short: "d" },
    ),
    discoverySrvName: set.string("discovery-srv-name", "", "service name for the SRV query"),
  };
}
