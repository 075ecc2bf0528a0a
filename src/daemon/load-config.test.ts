import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { type AddressInfo, isIP } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { createServer } from "node:tls";
import { FLAG_CASES } from "../../test/compat/flags/table.ts";
import { CertificateAuthority } from "../../test/support/net/authority.ts";
import { type LogLine, recordingLogger } from "../../test/support/recording-logger.ts";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { ETCD_VERSION } from "../base/etcd-version.ts";
import { type Fields, silentLogger } from "../base/log.ts";
import { shellWord } from "../base/printable.ts";
import { environmentName } from "../config/flag.ts";
import { FLAGS, IGNORED_FLAGS } from "../config/flags.ts";
import { NodeClock } from "../io/node-clock.ts";
import { NodeDisk } from "../io/node-disk.ts";
import { dial, peerAddress } from "../net/peer/dial.ts";
import { defaultInterface } from "./config/derived-defaults.ts";
import { peerTransportOptions } from "./config/port-tls.ts";
import { type LoadedConfig, loadConfig, StartupAborted } from "./load-config.ts";
import { memberOptions } from "./member-options.ts";
import { type LoggerOptions, parseLevel } from "./telemetry/logger.ts";
import { logStart } from "./telemetry/start-log.ts";

interface Result {
  readonly loaded: LoadedConfig | undefined;
  readonly code: number | undefined;
  readonly lines: readonly LogLine[];
  readonly logs: readonly LoggerOptions[];
  readonly stdout: string;
  readonly stderr: string;
}

const root = temporaryDirectory("config");
let directories = 0;

/** Returns a minimal valid command line plus the options under test. */
function validArgs(...more: string[]): string[] {
  const client = "http://127.0.0.1:21310";
  const peer = "http://127.0.0.1:21311";
  return [
    "--data-dir",
    join(root, `data-${directories++}`),
    "--listen-client-urls",
    client,
    "--advertise-client-urls",
    client,
    "--listen-peer-urls",
    peer,
    "--initial-advertise-peer-urls",
    peer,
    "--initial-cluster",
    `default=${peer}`,
    ...more,
  ];
}

async function load(
  args: readonly string[],
  environment: Readonly<Record<string, string>> = {},
): Promise<Result> {
  const lines: LogLine[] = [];
  const logs: LoggerOptions[] = [];
  const out = { stdout: "", stderr: "" };
  let loaded: LoadedConfig | undefined;
  let code: number | undefined;
  try {
    loaded = await loadConfig({
      args,
      environment,
      stdout: (text) => {
        out.stdout += text;
      },
      stderr: (text) => {
        out.stderr += text;
      },
      makeLogger: (options) => {
        parseLevel(options.level);
        logs.push(options);
        return recordingLogger(lines);
      },
      disk: new NodeDisk(),
      resolve: async (name) => {
        if (isIP(name) !== 0) return [name];
        if (name === "one.test") return ["192.0.2.1"];
        throw new Error(`lookup ${name}: no such host`);
      },
    });
  } catch (error) {
    if (!(error instanceof StartupAborted)) throw error;
    code = error.code;
  }
  return { loaded, code, lines, logs, ...out };
}

/** Returns the error in the last log line, which is the reason that startup failed. */
function reason(result: Result): unknown {
  const last = result.lines.at(-1);
  return last && failure(last);
}

function failure({ fields: { error } }: LogLine): unknown {
  return error;
}

test("without flags the configuration has etcd's defaults", async () => {
  const { loaded } = await load([]);
  const { config } = loaded!;
  assert.equal(config.name, "default");
  assert.equal(config.dataDir, "default.etcd");
  assert.deepEqual([config.tickMs, config.electionMs], [100, 1000]);
  assert.deepEqual([config.backendBatchIntervalMs, config.backendBatchLimit], [100, 10_000]);
  assert.deepEqual([config.compactionBatchLimit, config.compactionSleepMs], [1000, 0]);
  assert.deepEqual([config.maxRequestBytes, config.maxTxnOps], [1_572_864, 128]);
  assert.equal(config.maxConcurrentStreams, 4_294_967_295);
  assert.equal(config.grpcKeepaliveIntervalMs, 7_200_000);
  assert.equal(config.warningUnaryRequestMs, 300);
  assert.equal(config.initialCluster, "default=http://localhost:2380");
  // Unlike in etcd, cross-origin requests must be enabled explicitly.
  assert.deepEqual(config.cors, []);
});

test("every flag of etcd is in the flag table", () => {
  const known = new Set([...FLAGS.map(({ name }) => name), ...IGNORED_FLAGS]);
  const missing = FLAG_CASES.filter(({ name }) => !known.has(name));
  assert.deepEqual(missing, []);
});

test("a flag and its environment variable have the same effect", async () => {
  const common = validArgs();
  const given = new Set(
    common.filter((word) => word.startsWith("--")).map((word) => word.slice(2)),
  );
  const { config: plain } = (await load(common)).loaded!;
  let count = 0;
  for (const { name, good } of FLAG_CASES) {
    const [flag] = good;
    if (flag === undefined || given.has(name) || name === "config-file") continue;
    const value = flag.slice(flag.indexOf("=") + 1).replace("<DIR>", root);
    const byFlag = await load([...common, `--${name}=${value}`]);
    const byVariable = await load(common, { [environmentName(name)]: value });
    // Some flags require others. The variable must then be rejected with the same error.
    assert.equal(reason(byVariable), reason(byFlag), name);
    assert.deepEqual(byVariable.loaded?.config, byFlag.loaded?.config, name);
    if (byFlag.loaded === undefined) continue;
    if (JSON.stringify(byFlag.loaded.config) !== JSON.stringify(plain)) count++;
  }
  assert.ok(count > 50, `${count} values change something`);
});

test("ignored flags need no value and change nothing", async () => {
  const { loaded } = await load(validArgs(...IGNORED_FLAGS.map((name) => `--${name}`), "--v=3"));
  assert.notEqual(loaded, undefined);
});

test("flags accept one or two dashes, and a value after a space or =", async () => {
  const { loaded } = await load(
    validArgs("-max-wals=0x10", "--max-txn-ops", "1_0", "-pre-vote=F", "-socket-reuse-port"),
  );
  const { maxWals, maxTxnOps, preVote, socketReusePort } = loaded!.config;
  assert.deepEqual([maxWals, maxTxnOps, preVote, socketReusePort], [16, 10, false, true]);
});

test("the last value of a repeated flag wins, but feature gates accumulate", async () => {
  const { loaded } = await load(
    validArgs(
      "--max-wals=1",
      "--max-wals=2",
      "--cors=http://a:1",
      "--cors=http://b:1",
      "--feature-gates=CompactHashCheck=true",
      "--feature-gates=InitialCorruptCheck=true",
    ),
  );
  const { maxWals, cors, featureGates } = loaded!.config;
  assert.deepEqual([maxWals, cors], [2, ["http://b:1"]]);
  assert.deepEqual([...featureGates.keys()], ["CompactHashCheck", "InitialCorruptCheck"]);
});

test("durations, lists and URLs are parsed as in Go", async () => {
  const { loaded } = await load(
    validArgs(
      "--backend-batch-interval",
      "1m1.5s",
      "--host-whitelist",
      "b,a,b",
      "--listen-metrics-urls",
      "http://127.0.0.1:2, http://127.0.0.1:1,http://127.0.0.1:2",
    ),
  );
  const { backendBatchIntervalMs, hostWhitelist, listenMetricsUrls } = loaded!.config;
  assert.equal(backendBatchIntervalMs, 61_500);
  assert.deepEqual(hostWhitelist, ["a", "b"]);
  assert.deepEqual(
    listenMetricsUrls.map((url) => url.text),
    ["http://127.0.0.1:1", "http://127.0.0.1:2"],
  );
});

const unparsable: readonly (readonly [readonly string[], string])[] = [
  [["--nope=3"], "flag provided but not defined: -nope"],
  [["---x"], "bad flag syntax: ---x"],
  [["--=x"], "bad flag syntax: --=x"],
  [["--name"], "flag needs an argument: -name"],
  [
    ["--backend-batch-interval", "5"],
    'invalid value "5" for flag -backend-batch-interval: parse error',
  ],
  [["--pre-vote=maybe"], 'invalid boolean value "maybe" for -pre-vote: parse error'],
  [["--max-wals", "-1"], 'invalid value "-1" for flag -max-wals: parse error'],
  [
    ["--max-wals=99999999999999999999"],
    'invalid value "99999999999999999999" for flag -max-wals: value out of range',
  ],
  [
    ["--max-concurrent-streams", "4294967296"],
    'invalid value "4294967296" for flag -max-concurrent-streams: ' +
      'strconv.ParseUint: parsing "4294967296": value out of range',
  ],
  [
    ["--quota-backend-bytes", "1.5"],
    'invalid value "1.5" for flag -quota-backend-bytes: parse error',
  ],
  [
    ["--listen-client-urls", "http://foo"],
    'invalid value "http://foo" for flag -listen-client-urls: ' +
      'URL address does not have the form "host:port": http://foo',
  ],
  [
    ["--initial-cluster-state", "foo"],
    'invalid value "foo" for flag -initial-cluster-state: invalid value',
  ],
  [
    ["--v2-deprecation", "foo"],
    'invalid value "foo" for flag -v2-deprecation: invalid value "foo"',
  ],
  [
    ["--feature-gates", "Foo=true"],
    'invalid value "Foo=true" for flag -feature-gates: unrecognized feature gate: Foo',
  ],
  [
    ["--feature-gates", "CompactHashCheck"],
    'invalid value "CompactHashCheck" for flag -feature-gates: missing bool value for CompactHashCheck',
  ],
];

for (const [args, message] of unparsable) {
  test(`exit 2: ${args.join(" ")}`, async () => {
    const result = await load(args);
    assert.equal(result.code, 2);
    assert.equal(result.stderr.split("\n")[0], message);
    assert.match(result.stderr, /^Usage:$/m);
  });
}

const invalid: readonly (readonly [readonly string[], string])[] = [
  [["foo"], '"foo" is not a valid flag'],
  [["--pre-vote", "maybe"], '"maybe" is not a valid flag'],
  [["--version", "foo"], '"foo" is not a valid flag'],
  [
    ["--listen-client-urls", "http://example.com:1"],
    "expected IP in URL for binding (http://example.com:1)",
  ],
  [
    ["--listen-client-urls", "http://127.0.0.1:1"],
    "--advertise-client-urls is required when --listen-client-urls is set explicitly",
  ],
  [
    ["--listen-client-urls", ""],
    "--advertise-client-urls is required when --listen-client-urls is set explicitly",
  ],
  [
    ["--advertise-client-urls", "http://:1"],
    '--advertise-client-urls "http://:1" must be in the format "host:port", ' +
      '"unix:/path/to/socket" or "unixs:/path/to/socket" (unexpected empty host (http://:1))',
  ],
  [
    ["--initial-advertise-peer-urls", "http://:1"],
    '--initial-advertise-peer-urls "http://:1" must be "host:port" (unexpected empty host (http://:1))',
  ],
  [["--heartbeat-interval", "0"], "--heartbeat-interval must be >0 (set to 0ms)"],
  [["--election-timeout", "0"], "--election-timeout must be >0 (set to 0ms)"],
  [
    ["--heartbeat-interval", "300"],
    "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
  ],
  [
    ["--election-timeout", "60000"],
    "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
  ],
  [["--auto-compaction-mode", "foo"], 'unknown auto-compaction-mode "foo"'],
  [["--auto-compaction-mode="], "undefined auto-compaction-mode"],
  [["--logger", "foo"], 'unknown logger option "foo"'],
  [["--log-level", "foo"], 'unrecognized level: "foo"'],
  [["--compact-hash-check-time", "0"], "--compact-hash-check-time must be >0 (set to 0s)"],
  [
    ["--tls-min-version", "TLS1.1"],
    'unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)',
  ],
  [
    ["--tls-min-version", "TLS1.3", "--tls-max-version", "TLS1.2"],
    "min version (TLS1.3) is greater than max version (TLS1.2)",
  ],
  [
    ["--tls-min-version", "TLS1.3", "--cipher-suites", "TLS_AES_128_GCM_SHA256"],
    "cipher suites cannot be configured when only TLS1.3 is enabled",
  ],
  [
    ["--discovery-srv", "x", "--initial-cluster", "x=http://h:1"],
    'multiple discovery or bootstrap flags are set. Choose one of "initial-cluster", ' +
      '"discovery-endpoints" or "discovery-srv"',
  ],
  [["--discovery-token", "x"], "both --discovery-token and --discovery-endpoints must be set"],
  [
    ["--feature-gates", "LeaseCheckpointPersist=true"],
    "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
  ],
];

for (const [args, message] of invalid) {
  test(`exit 1: ${args.join(" ")}`, async () => {
    const result = await load(args);
    assert.equal(result.code, 1);
    assert.equal(result.lines.find((line) => line.message === "Running: ")?.level, "info");
    const warning = result.lines.find((line) => line.message === "failed to verify flags");
    assert.equal(warning && failure(warning), message);
  });
}

const fatal: readonly (readonly [readonly string[], string])[] = [
  [
    ["--auto-compaction-retention", "foo"],
    'error parsing CompactionRetention: time: invalid duration "foo"',
  ],
  [
    ["--auto-compaction-retention", "1.5"],
    'error parsing CompactionRetention: time: missing unit in duration "1.5"',
  ],
  [["--cipher-suites", "FOO"], 'unexpected TLS cipher suite "FOO"'],
  [["--name", "z"], `couldn't find local name "z" in the initial cluster configuration`],
  [
    ["--initial-cluster", "foo"],
    "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
  ],
  [
    ["--initial-cluster", ""],
    `couldn't find local name "default" in the initial cluster configuration`,
  ],
  [
    ["--initial-cluster", "default=http://127.0.0.1:21311,default=http://127.0.0.1:21312"],
    "--initial-cluster has default=http://127.0.0.1:21312 but missing from " +
      "--initial-advertise-peer-urls=http://127.0.0.1:21311 " +
      '(len(["http://127.0.0.1:21311"]) != len(["http://127.0.0.1:21311" "http://127.0.0.1:21312"]))',
  ],
  [
    ["--initial-advertise-peer-urls", "http://127.0.0.1:21311,http://127.0.0.1:21312"],
    "--initial-advertise-peer-urls has http://127.0.0.1:21312 but missing from " +
      "--initial-cluster=default=http://127.0.0.1:21311,default=http://127.0.0.1:21312",
  ],
  [
    ["--initial-cluster", "default=http://localhost:21311"],
    "--initial-cluster has default=http://localhost:21311 but missing from " +
      "--initial-advertise-peer-urls=http://127.0.0.1:21311 " +
      '(resolved urls: "http://127.0.0.1:21311" != "http://localhost:21311")',
  ],
  [
    ["--listen-client-urls", "https://127.0.0.1:21310"],
    "TLS key/cert (--cert-file, --key-file) must be provided for client url " +
      "https://127.0.0.1:21310 with HTTPS scheme",
  ],
  [
    ["--listen-metrics-urls", "https://127.0.0.1:1", "--cert-file=/none", "--key-file=/none"],
    "open /none: no such file or directory",
  ],
  [
    ["--listen-peer-urls", "https://127.0.0.1:21311"],
    "cannot listen on TLS for 127.0.0.1:21311: KeyFile and CertFile are not presented",
  ],
  [
    ["--listen-client-http-urls", "http://127.0.0.1:21310"],
    "cannot bind both --listen-client-urls and --listen-client-http-urls " +
      "on the same url http://127.0.0.1:21310",
  ],
  [["--auth-token=nope"], "auth: invalid auth options"],
  [["--auth-token=Simple"], "auth: invalid auth options"],
  [["--auth-token=simple,x"], "auth: invalid auth options"],
  [["--auth-token=jwt,sign-method=none"], "auth: invalid auth options"],
  [["--auth-token=jwt,sign-method=HS256,ttl=x"], "auth: invalid auth options"],
  [["--auth-token=jwt,sign-method=RS256,pub-key=/no/such"], "auth: invalid auth options"],
  [["--auth-token=jwt,sign-method=RS256"], "auth: missing key data"],
  [["--auth-token=simple,x=1,x=2"], "auth: invalid auth options"],
];

for (const [args, message] of fatal) {
  test(`fatal: ${args.join(" ")}`, async () => {
    const result = await load(validArgs(...args));
    assert.equal(result.code, 1);
    assert.deepEqual(result.lines.at(-1)?.message, "discovery failed");
    assert.equal(reason(result), message);
  });
}

for (const kind of ["simple", "simple,x=1", ""]) {
  test(`--auth-token=${kind} is accepted`, async () => {
    assert.equal((await load(validArgs(`--auth-token=${kind}`))).code, undefined);
  });
}

test("a member with data ignores the bootstrap flags", async () => {
  const args = validArgs(
    "--initial-cluster-state=existing",
    "--initial-cluster=a=http://h:1,b=http://h:2",
  );
  const directory = args[1]!;
  mkdirSync(join(directory, "member", "wal"), { recursive: true });
  writeFileSync(join(directory, "member", "wal", "0000000000000000-0000000000000000.wal"), "");
  const { loaded } = await load(args);
  assert.equal(loaded!.memberInitialized, true);
  assert.equal(loaded!.initialCluster.size, 0);
});

test("environment variables are applied and logged", async () => {
  const result = await load([], { ETCD_MAX_WALS: "3", ETCD_FOO: "x", ETCD_NAME: "", PATH: "/" });
  assert.equal(result.loaded!.config.maxWals, 3);
  const firstLines = result.lines.map((line) => `${line.level} ${line.message}`).slice(0, 3);
  assert.deepEqual(firstLines, [
    "info recognized and used environment variable",
    "warn unrecognized environment variable",
    "warn unrecognized environment variable",
  ]);
});

test("a password in an environment variable is not logged", async () => {
  const { lines } = await load([], {
    ETCD_DISCOVERY_PASSWORD: "secret",
    ETCD_DISCOVERY_USER: "root:secret",
    ETCD_ROOT_PASSWORD: "secret",
  });
  const used = lines.filter(({ message }) => message.startsWith("recognized"));
  assert.deepEqual(
    used.map(({ fields }) => fields["variable-value"]),
    ["***", "root:***"],
  );
  assert.doesNotMatch(JSON.stringify(lines), /secret/);
  const other = lines.find(({ message }) => message.startsWith("unrecognized"));
  assert.equal(other?.fields["environment-variable"], "ETCD_ROOT_PASSWORD=***");
});

test("a variable and a flag for the same option are a conflict", async () => {
  const result = await load(["--name", "b"], { ETCD_NAME: "a" });
  assert.equal(result.code, 1);
  assert.equal(result.lines.at(-1)!.level, "fatal");
  assert.equal(result.lines.at(-1)!.fields["environment-variable"], "ETCD_NAME");
  assert.match(result.lines.at(-1)!.message, /^conflicting environment variable is shadowed/);
});

test("the error about an invalid variable contains its name", async () => {
  const result = await load([], { ETCD_MAX_WALS: "x" });
  assert.equal(reason(result), 'invalid value "x" for ETCD_MAX_WALS: parse error');
  assert.equal(environmentName("backend-bbolt-freelist-type"), "ETCD_BACKEND_BBOLT_FREELIST_TYPE");
});

test("ETCD_VERSION causes a warning and does not print the version", async () => {
  const result = await load([], { ETCD_VERSION: "3.7" });
  assert.notEqual(result.loaded, undefined);
  assert.equal(result.lines[0]!.message, "cannot set special environment variable");
});

test("--version prints etcd's version first", async () => {
  const result = await load(["--version"]);
  assert.equal(result.code, 0);
  const [first, ...lines] = result.stdout.split("\n");
  assert.equal(first, `etcd Version: ${ETCD_VERSION}`);
  assert.match(lines.join("\n"), /^Git SHA: .*\nGo Version: .*\nGo OS\/Arch: \w+\/\w+\n/);
});

test("--help lists every flag with its default", async () => {
  const result = await load(["-h"]);
  assert.equal(result.code, 0);
  for (const flag of FLAGS) assert.match(result.stdout, new RegExp(`^  --${flag.name} '`, "m"));
  assert.match(result.stderr, /^Usage:/);
});

test("an invalid certificate file is reported before any port is opened", async () => {
  const path = join(root, "garbage.pem");
  writeFileSync(path, "garbage");
  const url = "https://127.0.0.1:21310";
  const result = await load(
    validArgs("--listen-client-urls", url, "--cert-file", path, "--key-file", path),
  );
  assert.match(
    String(reason(result)),
    /^tls: failed to find any PEM data in certificate input \(.*garbage/,
  );
});

test("the peer certificate is validated even if no URL uses TLS", async () => {
  const path = join(root, "missing.pem");
  const result = await load(validArgs("--peer-cert-file", path, "--peer-key-file", path));
  assert.equal(reason(result), `open ${path}: no such file or directory`);
});

test("with only --name set, the initial cluster has one member of that name", async () => {
  const { loaded } = await load(["--name", "infra0", "--data-dir", join(root, "infra0")]);
  assert.equal(loaded!.config.initialCluster, "infra0=http://localhost:2380");
  assert.deepEqual([...loaded!.initialCluster.keys()], ["infra0"]);
});

test("URLs with different spellings are compared by address", async () => {
  const { loaded } = await load(
    validArgs("--initial-cluster", "default=http://one.test:21311").concat(
      "--initial-advertise-peer-urls",
      "http://192.0.2.1:21311",
    ),
  );
  assert.notEqual(loaded, undefined);
});

async function loggedStart(...flags: string[]): Promise<Fields> {
  const { loaded } = await load(validArgs(...flags));
  const lines: LogLine[] = [];
  logStart(loaded!, recordingLogger(lines));
  return lines.find((line) => line.message === "starting an etcd server")!.fields;
}

test("startup logs the configuration with flag names as keys", async () => {
  const fields = await loggedStart("--snapshot-catchup-entries", "1000");
  assert.equal(fields["snapshot-catchup-entries"], 1000);
  assert.equal(fields["election-timeout"], "1s");
  assert.equal(fields["initial-cluster"], "default=http://127.0.0.1:21311");
  assert.equal(fields["discovery-dial-timeout"], "2s");
  assert.equal(Object.keys(fields).length, 58);
});

test("startup logs the local address that SetMemberLocalAddr selects", async () => {
  const url = "http://192.0.2.1:21311";
  const flags = ["--initial-cluster", `default=${url}`, "--initial-advertise-peer-urls", url];
  assert.equal((await loggedStart(...flags))["local-address"], "");
  const fields = await loggedStart(...flags, "--feature-gates=SetMemberLocalAddr=true");
  assert.equal(fields["local-address"], "192.0.2.1");
});

test("startup logs the discovery settings and --force-new-cluster", async () => {
  assert.equal((await loggedStart("--force-new-cluster"))["force-new-cluster"], true);
  const fields = await loggedStart(
    "--discovery-endpoints",
    "a:1,b:1",
    "--discovery-token",
    "x",
    "--initial-cluster",
    "",
    "--discovery-keepalive-time=9s",
    "--discovery-user=root:secret",
  );
  const shown = ["endpoints", "token", "keepalive-time", "dial-timeout", "user"].map((name) => {
    return fields[`discovery-${name}`];
  });
  assert.deepEqual(shown, ["a:1,b:1", "x", "9s", "2s", "root"]);
});

test("memberOptions extracts the member's options from the configuration", async () => {
  const { loaded } = await load(validArgs("--bootstrap-defrag-threshold-megabytes", "3"));
  const { initialCluster } = loaded!;
  const options = memberOptions(loaded!, { initialCluster, joined: undefined });
  assert.deepEqual(options.initialCluster.get("default"), ["http://127.0.0.1:21311"]);
  assert.equal(options.walDir, undefined);
  assert.equal(options.bootstrapDefragThresholdBytes, 3 * 1024 * 1024);
});

// Configuration files.

const baseLines = [
  "listen-client-urls: http://127.0.0.1:21310",
  "advertise-client-urls: http://127.0.0.1:21310",
  "listen-peer-urls: http://127.0.0.1:21311",
  "initial-advertise-peer-urls: http://127.0.0.1:21311",
  "initial-cluster: x=http://127.0.0.1:21311",
  "name: x",
];

async function loadFile(...more: string[]): Promise<Result> {
  const path = join(root, `config-${directories++}.yml`);
  const lines = [...baseLines, `data-dir: ${path}.data`, ...more];
  writeFileSync(path, lines.join("\n"));
  return load(["--config-file", path, "--name", "ignored"], { ETCD_NAME: "ignored too" });
}

test("a configuration file overrides flags and environment variables", async () => {
  const result = await loadFile(
    "max-wals: 1.0",
    "quota-backend-bytes: 1e9",
    "pre-vote: off",
    "backend-batch-interval: 20000000",
    "log-outputs: [stdout]",
    "host-whitelist: b,a",
    "snapshot-count:",
    "unknown-key: { a: 1 }",
    "client-transport-security:",
    "  unknown: 1",
    "  client-cert-auth: false",
    "socket-options: { reuse-port: true }",
    // Only the first document counts.
    "---",
    "name: second",
  );
  const { config } = result.loaded!;
  assert.equal(config.name, "x");
  assert.deepEqual([config.maxWals, config.quotaBackendBytes, config.preVote], [1, 1e9, false]);
  assert.equal(config.backendBatchIntervalMs, 20);
  assert.deepEqual(result.logs.at(-1)!.outputs, ["stdout"]);
  assert.deepEqual(config.hostWhitelist, ["a", "b"]);
  assert.equal(config.snapshotCount, 10_000);
  assert.equal(config.socketReusePort, true);
  assert.ok(result.lines.some((line) => line.message.startsWith("loaded server configuration")));
});

test("the configuration file can be JSON and named by a variable", async () => {
  const path = join(root, "config.json");
  writeFileSync(path, JSON.stringify({ name: "j", "data-dir": join(root, "j") }));
  const { loaded } = await load([], { ETCD_CONFIG_FILE: path });
  assert.equal(loaded!.config.name, "j");
  assert.equal(loaded!.config.initialCluster, "j=http://localhost:2380");
});

const decode = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";
const invalidFiles: readonly (readonly [string, string])[] = [
  [
    "max-wals: abc",
    `${decode} string into Go struct field configYAML.Config.max-wals of type uint`,
  ],
  [
    "max-wals: -1",
    `${decode} number -1 into Go struct field configYAML.Config.max-wals of type uint`,
  ],
  [
    "backend-batch-interval: soon",
    `${decode} string into Go struct field configYAML.Config.backend-batch-interval of type time.Duration`,
  ],
  [
    "pre-vote: maybe",
    `${decode} string into Go struct field configYAML.Config.pre-vote of type bool`,
  ],
  ["name: [a]", `${decode} array into Go struct field configYAML.Config.name of type string`],
  [
    "log-outputs: [[stdout]]",
    `${decode} array into Go struct field configYAML.Config.log-outputs of type string`,
  ],
  [
    "scrub-interval: daily",
    "line 8: invalid value for scrub-interval: expected a duration such as 30s, 10m, 2h or 1d",
  ],
  [
    "feature-gates: {Foo: true}",
    `${decode} object into Go struct field configYAML.configJSON.feature-gates of type string`,
  ],
  ["feature-gates: Foo=true", "unrecognized feature gate: Foo"],
  [
    "peer-transport-security: foo",
    `${decode} string into Go struct field configYAML.configJSON.peer-transport-security ` +
      "of type embed.securityConfig",
  ],
  ["initial-cluster-state: foo", 'unexpected clusterState "foo"'],
  ["discovery-config: {token: x}", "both --discovery-token and --discovery-endpoints must be set"],
];

for (const [line, message] of invalidFiles) {
  test(`invalid configuration file: ${line}`, async () => {
    const result = await loadFile(line);
    assert.equal(result.code, 1);
    assert.equal(reason(result), message);
  });
}

test("a value of a type that etcd rejects is read as written, and noted for a rollback", async () => {
  const { loaded } = await loadFile(
    "initial-cluster-token: 007",
    "auto-maintenance: off",
    "scrub-interval: 1d",
    "grpc-keepalive-timeout: 10s",
    "cors: [http://a:1, http://b:1]",
    "peer-transport-security: { allowed-cn: [1.10, n] }",
  );
  const { config, looselyTypedKeys } = loaded!;
  assert.deepEqual(
    [config.initialClusterToken, config.autoMaintenance, config.cors, config.peerTls.allowedCns],
    ["007", "off", ["http://a:1", "http://b:1"], ["1.10", "n"]],
  );
  assert.deepEqual([config.scrubIntervalMs, config.grpcKeepaliveTimeoutMs], [86_400_000, 10_000]);
  assert.deepEqual(looselyTypedKeys, [
    "cors",
    "grpc-keepalive-timeout",
    "initial-cluster-token",
    "peer-transport-security.allowed-cn",
  ]);
});

test("seconds in a file are rejected for our intervals, and get a warning for etcd's", async () => {
  const ours = FLAGS.filter(({ kind, since }) => kind.goType === "time.Duration" && !since.length);
  assert.ok(ours.length >= 3);
  for (const { name } of ours) {
    const expected = RegExp(`^--${name} must be at least 1s \\(set to 86.4µs\\); .* nanoseconds`);
    assert.match(String(reason(await loadFile(`${name}: 86400`))), expected);
    assert.match(String(reason(await load(validArgs(`--${name}=-1h`)))), /at least 1s .*\)$/);
    assert.ok((await loadFile(`${name}: 1000000000`)).loaded);
  }
  const { loaded, lines } = await loadFile("corrupt-check-time: 600", "scrub-interval: 0");
  assert.equal(loaded?.config.scrubIntervalMs, 0);
  assert.match(JSON.stringify(lines), /corrupt-check-time is only 600ns/);
});

test("a value that is not UTF-8 is rejected, because it would name another file", async () => {
  const byFlag = await load(["--data-dir=/caf\ufffd"]);
  assert.match(byFlag.stderr, /^invalid value .* for flag -data-dir: not valid UTF-8\n/);
  const byVariable = await load([], { ETCD_WAL_DIR: "/caf\ufffd" });
  assert.match(String(reason(byVariable)), /for ETCD_WAL_DIR: not valid UTF-8$/);
  assert.doesNotMatch((await load(["--discovery-password=secr\ufffdt"])).stderr, /secr/);
});

test("a missing file, invalid YAML or an invalid URL is rejected", async () => {
  const urls = await loadFile("listen-client-http-urls: foo");
  assert.match(
    urls.stderr,
    /^unexpected error setting up listen-client-http-urls: URL scheme must/,
  );
  const yaml = await loadFile("a: b: c");
  assert.match(String(reason(yaml)), /^error converting YAML to JSON: yaml: /);
  const missing = await load(["--config-file", "/nonexistent"]);
  assert.equal(reason(missing), "open /nonexistent: no such file or directory");
});

test("misindented TLS options are never silently ignored", async () => {
  const pair = ["cert-file: /cert", "key-file: /key", "client-cert-auth: true"];
  const peer = await loadFile("peer-transport-security:", ...pair);
  assert.equal(reason(peer), "invalid peer-transport-security");
  const client = await loadFile("client-transport-security:", ...pair);
  assert.equal(
    reason(client),
    "cert-file is ignored at the top level of the file: " +
      "nest it under client-transport-security as cert-file",
  );
  const flag = await loadFile("peer-client-cert-auth: true");
  assert.match(String(reason(flag)), /under peer-transport-security as client-cert-auth/);
  // Stray options are harmless if they are empty or also set in the group.
  const harmless = ["cert-file: ''", "auto-tls: false", "trusted-ca-file:", "allowed-cn: [a]"];
  const group = "client-transport-security: { allowed-cn: [b] }";
  const { loaded } = await loadFile(...harmless, group);
  assert.deepEqual(loaded!.config.tls.allowedCns, ["b"]);
});

test("ignored flags and options are logged", async () => {
  const unknown = ["enable-v2: false", "discovery-proxy: ''", "max-walls: 3"];
  const { lines } = await loadFile(...unknown, "peer-transport-security: { peer-cert-auth: true }");
  const found = lines.filter(({ message }) => message.startsWith("ignoring"));
  assert.deepEqual(
    found.map(({ fields }) => fields),
    [
      { flags: ["--name", "ETCD_NAME"] },
      { options: ["max-walls", "peer-transport-security.peer-cert-auth"] },
    ],
  );
});

test("keys in a configuration file are case-insensitive, as in Go", async () => {
  const result = await loadFile(
    "Max-WALs: 7",
    "CLIENT-TRANSPORT-SECURITY:",
    "  Client-Cert-Auth: true",
    "Peer-Transport-Security: { Trusted-CA-File: ca }",
  );
  const { maxWals, tls, peerTls } = result.loaded!.config;
  assert.deepEqual([maxWals, tls.clientCertAuth, peerTls.trustedCaFile], [7, true, "ca"]);
});

test("only the first YAML document in a file is used, as in Go", async () => {
  const result = await loadFile("max-wals: 7", "---", "max-wals: 8", "a: b: c");
  assert.equal(result.loaded?.config.maxWals, 7);
  assert.ok((await loadFile("...")).loaded);
});

test("some client TLS settings exist only in configuration files", async () => {
  const result = await loadFile(
    "client-transport-security:",
    "  allowed-cn: [root]",
    "  skip-client-san-verification: true",
  );
  const { allowedCns, skipClientSanVerification } = result.loaded!.config.tls;
  assert.deepEqual([allowedCns, skipClientSanVerification], [["root"], true]);
  const flag = await load(validArgs("--client-cert-allowed-cn=root"));
  assert.equal(flag.code, 2);
});

test("each TLS flag sets the option of its port", async () => {
  const names = ["cert-file", "key-file", "trusted-ca-file"];
  const client = [...names, "client-cert-file", "client-key-file", "client-crl-file"];
  const peer = [...names, "client-cert-file", "client-key-file", "crl-file"].map(
    (n) => `peer-${n}`,
  );
  // The peer TLS files must exist, because they are read at startup.
  const testCa = new CertificateAuthority(root);
  const { certFile, keyFile } = testCa.issue("m1");
  // Revoking nothing writes an empty CRL.
  testCa.revoke();
  const pathOf = (name: string): string => {
    if (!name.startsWith("peer-")) return `/${name}`;
    if (name.endsWith("crl-file")) return testCa.crlFile;
    if (name.endsWith("ca-file")) return testCa.certFile;
    return name.endsWith("key-file") ? keyFile : certFile;
  };
  const { loaded } = await load(
    validArgs(
      ...[...client, ...peer].map((name) => `--${name}=${pathOf(name)}`),
      "--client-cert-auth",
      "--client-cert-allowed-hostname=a,b",
      "--peer-client-cert-auth",
      "--peer-cert-allowed-hostname=c",
      "--tls-min-version=TLS1.3",
      "--self-signed-cert-validity=3",
    ),
  );
  const { tls, peerTls } = loaded!.config;
  const filesOf = (config: typeof tls): unknown[] => [
    config.certFile,
    config.keyFile,
    config.trustedCaFile,
    config.clientCertFile,
    config.clientKeyFile,
    config.crlFile,
  ];
  assert.deepEqual(filesOf(tls), client.map(pathOf));
  assert.deepEqual(filesOf(peerTls), peer.map(pathOf));
  assert.deepEqual([tls.allowedHostnames, peerTls.allowedHostnames], [["a", "b"], ["c"]]);
  for (const config of [tls, peerTls]) {
    assert.deepEqual([config.clientCertAuth, config.minVersion], [true, "TLS1.3"]);
  }
});

test("the interface of the default route is found in the routing table", () => {
  const table = [
    "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT",
    "docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0",
    "eth0\t00000000\t010011AC\t0003\t0\t0\t0\t00000000\t0\t0\t0",
    "",
  ].join("\n");
  assert.equal(defaultInterface(table), "eth0");
  assert.equal(defaultInterface("Iface\tDestination\n"), undefined);
});

test("a backup setting of 0 never deletes backups", async () => {
  const keepAll = await load(validArgs("--backup-dir=/backups", "--backup-keep=0"));
  assert.equal(keepAll.loaded?.config.backup?.keepCount, 0);
  const noInterval = await load(validArgs("--backup-dir=/backups", "--backup-interval=0"));
  assert.equal(noInterval.loaded, undefined);
  assert.match(JSON.stringify(noInterval.lines), /--backup-interval must be at least 1s/);
});

test("invalid backup flags are rejected without repeating a secret", async () => {
  for (const [flags, message] of [
    [["--backup-continuous"], /--backup-continuous requires --backup-dir/],
    [["--backup-dir=gs://bucket"], /invalid S3 location/],
    [["--backup-dir=s3://key:hunter2@bucket"], /invalid S3 location/],
    [["--backup-dir=s3://bucket?endpont=http://host"], /invalid S3 location/],
    [["--backup-dir=/b", "--backup-age-recipients=AGE-SECRET-KEY-1hunter2"], /expects public keys/],
  ] as const) {
    const { loaded, lines } = await load(validArgs(...flags));
    assert.equal(loaded, undefined);
    assert.match(JSON.stringify(lines), message);
    assert.doesNotMatch(JSON.stringify(lines.at(-1)), /hunter2/);
  }
});

test("access restrictions that have no effect cause a warning", async () => {
  const testCa = new CertificateAuthority(root, "ineffective");
  const { certFile, keyFile } = testCa.issue("member");
  // Revoking nothing writes an empty CRL.
  testCa.revoke();
  const url = "https://127.0.0.1:21310";
  const secure = [
    "--listen-client-urls",
    url,
    "--advertise-client-urls",
    url,
    "--cert-file",
    certFile,
    "--key-file",
    keyFile,
  ];
  const warnings = async (...flags: string[]): Promise<string[]> => {
    const { lines, loaded } = await load(validArgs(...flags));
    assert.ok(loaded !== undefined);
    return lines
      .filter(({ level, message }) => level === "warn" && /restrictions|system CAs/.test(message))
      .map(({ message, fields }) => `${message}: ${fields["flags"] ?? ""}`);
  };
  const noTls = "access restrictions are ignored on a URL without TLS";
  for (const [flag, value] of [
    ["--trusted-ca-file", testCa.certFile],
    ["--client-crl-file", testCa.crlFile],
    ["--client-cert-allowed-hostname", "a"],
    ["--peer-trusted-ca-file", testCa.certFile],
    ["--peer-crl-file", testCa.crlFile],
    ["--peer-cert-allowed-cn", "a"],
    ["--peer-cert-allowed-hostname", "a"],
  ] as const) {
    assert.deepEqual(await warnings(flag, value), [`${noTls}: ${flag}`]);
  }
  const names = ["--client-cert-allowed-hostname", "a"];
  assert.deepEqual(await warnings(...secure, ...names), [
    "access restrictions are ignored without --trusted-ca-file: --client-cert-allowed-hostname",
  ]);
  assert.match(String(await warnings(...secure, "--client-cert-auth")), /all system CAs/);
  const trusted = ["--trusted-ca-file", testCa.certFile];
  assert.deepEqual(await warnings(...secure, ...names, ...trusted), []);
});

test("a discovery key without its certificate is rejected instead of connecting without TLS", async () => {
  const discovery = ["--discovery-token=t", "--discovery-endpoints=127.0.0.1:1"];
  const result = await load([...discovery, "--discovery-key=k"]);
  assert.match(String(reason(result)), /KeyFile and CertFile must both be present/);
});

test("a member without a peer certificate verifies https peers with the peer flags", async (t) => {
  const testCa = new CertificateAuthority(root, "dial-only");
  const peer = createServer(testCa.issue("peer"), (socket) => socket.on("error", () => {}).end());
  await once(peer.listen(0, "127.0.0.1"), "listening");
  t.after(() => peer.close());
  const address = peerAddress(`https://127.0.0.1:${(peer.address() as AddressInfo).port}`);
  const dialWith = async (...flags: string[]): Promise<string> => {
    const { loaded } = await load(validArgs("--peer-trusted-ca-file", testCa.certFile, ...flags));
    const deps = { clock: new NodeClock(), log: silentLogger, expiry: undefined as never };
    const { tls } = await peerTransportOptions(loaded!.config, deps);
    return new Promise((resolve) => {
      const hooks = { onReady: () => resolve("connected"), onData: () => {} };
      const socket = dial(address, { tls, localAddress: undefined }, hooks);
      socket.on("error", ({ message }) => resolve(message)).resume();
    });
  };
  assert.equal(await dialWith(), "connected");
  assert.match(await dialWith("--peer-cert-allowed-cn=other"), /authentication failed/);
});

test("the flags of etcd 3.4 and 3.5 work on the command line, in the environment and in a file", async () => {
  const settings = Object.entries({
    "experimental-initial-corrupt-check": "true",
    "experimental-watch-progress-notify-interval": "5s",
    "enable-v2": "true",
    proxy: "off",
    "proxy-failure-wait": "5000",
    "discovery-fallback": "proxy",
    "v2-deprecation": "not-yet",
    logger: "capnslog",
  });
  const file = settings.map((pair) => pair.join(": ").replace("5s", "5000000000")).join("\n");
  const variables = settings.map(([name, value]) => [environmentName(name), value]);
  for (const { loaded, lines } of [
    await load(validArgs(...settings.map(([name, value]) => `--${name}=${value}`))),
    await load(validArgs(), Object.fromEntries(variables)),
    await loadFile(file),
  ]) {
    assert.equal(loaded?.config.watchProgressNotifyMs, 5000);
    assert.equal(loaded.config.featureGates.get("InitialCorruptCheck"), true);
    assert.match(JSON.stringify(lines), /deprecated name for --watch-progress-notify-interval/);
    assert.doesNotMatch(JSON.stringify(lines), /unrecognized|unknown options/);
  }
});

test("a flag takes precedence over its old name", async () => {
  const { loaded } = await load(validArgs("--max-learners=2", "--experimental-max-learners", "3"));
  assert.equal(loaded?.config.maxLearners, 2);
});

test("a v2 proxy or v2 discovery does not become a cluster of its own", async () => {
  for (const variables of [{ ETCD_PROXY: "on" }, { ETCD_DISCOVERY: "https://example.com/1" }]) {
    assert.match(String(reason(await load(validArgs(), variables))), /removed together with/);
  }
});

test("YAML that only Go's parser accepts has the same meaning", async () => {
  for (const [text, token = text] of [
    ["e1"],
    ["."],
    ["2024-05-01"],
    ["1:30"],
    ["'a'# note", "a"],
    ['"first\nsecond"', "first second"],
    ["a\nlog-outputs: [\nstderr\n]", "a"],
  ]) {
    const { loaded } = await loadFile(`initial-cluster-token: ${text}\nmax-wals: 7`);
    assert.deepEqual([loaded?.config.initialClusterToken, loaded?.config.maxWals], [token, 7]);
  }
});

test("--root-password-file must hold a password that bcrypt can hash", async () => {
  const file = join(root, "root-password");
  const args = validArgs(`--root-password-file=${file}`);
  assert.match(String(reason(await load(args))), /--root-password-file: open /);
  for (const text of ["\n", "x".repeat(73)]) {
    writeFileSync(file, text);
    assert.match(String(reason(await load(args))), /must have 1 to 72 bytes/);
  }
  writeFileSync(file, " two words \n");
  assert.equal((await load(args)).loaded?.rootPassword, " two words ");
  for (const encoding of ["utf8", "utf16le"] as const) {
    writeFileSync(file, "\ufeffsésame\r\n\r\n", encoding);
    assert.equal((await load(args)).loaded?.rootPassword, "sésame");
  }
  writeFileSync(file, "sésame", "latin1");
  assert.match(String(reason(await load(args))), /not valid UTF-8/);
});

test("--auto-join requires authenticated peers and an explicit initial cluster", async () => {
  const secretFile = join(root, "join-secret");
  const withSecret = ["--auto-join", `--auto-join-secret-file=${secretFile}`];
  const errorOf = async (args: string[]): Promise<string> => String(reason(await load(args)));
  assert.match(await errorOf(validArgs(...withSecret)), /--auto-join-secret-file: open /);
  writeFileSync(secretFile, "too short\n");
  assert.match(await errorOf(validArgs(...withSecret)), /at least 16 bytes/);
  writeFileSync(secretFile, "0123456789abcdef\n");
  assert.match(await errorOf(withSecret), /requires --initial-cluster/);
  const { loaded } = await load(validArgs(...withSecret, "--name=not-a-founder"));
  assert.equal(loaded?.autoJoin?.secret, "0123456789abcdef");
  assert.equal((await load(validArgs())).loaded?.autoJoin, undefined);

  const https = "--listen-peer-urls=https://127.0.0.1:21311";
  const testCa = new CertificateAuthority(root, "join-ca");
  const { certFile, keyFile } = testCa.issue("peer");
  const pair = [`--peer-cert-file=${certFile}`, `--peer-key-file=${keyFile}`];
  const ca = `--peer-trusted-ca-file=${testCa.certFile}`;
  for (const flags of [
    [],
    [https, ...pair],
    [https, "--peer-auto-tls", ca],
    [`${https},http://127.0.0.1:21312`, ...pair, ca],
  ]) {
    assert.match(await errorOf(validArgs("--auto-join", ...flags)), /requires authenticated peers/);
  }
  const secured = await load(validArgs("--auto-join", https, ...pair, ca));
  const listed = shellWord(secured.loaded!.config.initialCluster);
  assert.deepEqual(secured.loaded?.autoJoin, {
    secret: undefined,
    peerUrls: ["http://127.0.0.1:21311"],
    initCommand: `etcd init --initial-cluster=${listed} ${[...pair, ca].join(" ")}`,
  });
});

test("--auto-join recognizes a listed host name that resolves to the advertised address", async () => {
  const secretFile = join(root, "alias-secret");
  writeFileSync(secretFile, "0123456789abcdef\n");
  for (const [host, address, expected] of [
    ["one.test", "192.0.2.1", ["http://one.test:2380"]],
    ["one.test", "192.0.2.2", undefined],
    ["gone.test", "192.0.2.1", undefined],
  ] as const) {
    const args = validArgs(
      "--auto-join",
      `--auto-join-secret-file=${secretFile}`,
      `--initial-cluster=default=http://${host}:2380`,
      `--initial-advertise-peer-urls=http://${address}:2380`,
    );
    const wal = join(args[1]!, "member", "wal");
    mkdirSync(wal, { recursive: true });
    writeFileSync(join(wal, "0000000000000000-0000000000000000.wal"), "");
    assert.deepEqual((await load(args)).loaded!.autoJoin!.aliasUrls, expected);
  }
});
