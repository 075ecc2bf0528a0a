// `etcd validate`: checks a configuration before a member is restarted with it, like `nginx -t`.
//
// It runs the code that loads the configuration at startup, and then checks what would fail only
// later: addresses, files, and certificates that the other members would reject.
//
// The member may be running meanwhile. So nothing here creates, locks or writes a file, not even
// the log, and nothing binds one of the member's ports.

import { accessSync, constants, existsSync, readdirSync, statSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { isS3Location } from "../additions/backup/backup-store.ts";
import { fileErrorText, systemErrorText } from "../base/file-error.ts";
import { maxOf } from "../base/lists.ts";
import type { Fields, Level } from "../base/log.ts";
import { printable } from "../base/printable.ts";
import type { EtcdUrl } from "../base/urls.ts";
import { redactSecrets } from "../cli/redact.ts";
import type { EtcdConfig } from "../config/flags.ts";
import { isSecure, isSocketFile, urlTexts } from "../config/urls.ts";
import type { Disk } from "../io/io.ts";
import { connectSocket } from "../net/connect.ts";
import { endpointsOf, type ListenAddress, Listener } from "../net/server/listener.ts";
import { allowlistError, allowsClientAuth, hostnameError } from "../net/tls/certificate-checks.ts";
import { leadsTo, renewedCaError, subjectText } from "../net/tls/chains.ts";
import { contextOptions } from "../net/tls/context.ts";
import type { TlsOptions } from "../net/tls/options.ts";
import { readCertificates } from "../net/tls/pem-files.ts";
import { readRevocationList } from "../net/tls/revocation.ts";
import { tlsErrorText } from "../net/tls/tls-error-text.ts";
import { trialHandshake } from "../net/tls/trial-handshake.ts";
import { namesakesOf, rivalsOf } from "../net/tls/trust-store.ts";
import { MISSING_LEGACY_ACCESS } from "../server/auth/legacy-access.ts";
import { FULL_STOP_ADVICE } from "../server/cluster/version-monitor.ts";
import { V2DataError } from "../server/snapshots/v2-data.ts";
import { memberPaths } from "../storage/data-dir.ts";
import { checkAddon } from "./check-host.ts";
import { hasSecureClientUrl } from "./config/port-tls.ts";
import { type EtcdData, inspectEtcdData } from "./etcd-data.ts";
import { type ConfigDeps, type LoadedConfig, loadConfig, StartupAborted } from "./load-config.ts";
import { checkRollback, readStoredData } from "./rollback-check.ts";
import { LeveledLogger, logFileOf } from "./telemetry/logger.ts";

/** Startup only warns about these, as etcd does, but they mean that a setting has no effect. */
const TYPO_WARNING = /^(?:unrecognized environment variable|ignoring unknown options|unknown JWT)/;
/** etcd's message for any invalid setting. The reason is in the field "error". */
const INVALID_FLAGS = "failed to verify flags";
/** etcd's warning about the default port layout, which is harmless in Quorate. */
const SINGLE_PORT_WARNING = /^Running http and grpc server on single port/;
/** How long a member on this host may take to accept a connection. */
const CONNECT_TIMEOUT_MS = 1000;

/** The messages are sets, because several checks can find the same mistake. */
export interface Findings {
  readonly errors: Set<string>;
  readonly warnings: Set<string>;
}

/** What the member is about to do. */
export type Plan =
  | { readonly kind: "restart" }
  | {
      readonly kind: "migration";
      /** Checks the running cluster, and returns how to migrate. */
      readonly checkCluster: (
        config: EtcdConfig,
        findings: Findings,
        data: EtcdData | undefined,
      ) => Promise<string>;
    }
  | { readonly kind: "rollback"; readonly version: string };

/** Flag values by flag name. */
type Settings = Readonly<Record<string, string>>;

const REFUSALS: Readonly<Record<Plan["kind"], string>> = {
  restart: "The configuration is not valid.",
  migration: "NOT READY to migrate.",
  rollback: "NOT READY to go back.",
};

/** Prints the findings, and returns the exit code: 0 if valid, 1 if not, 2 for an unknown flag. */
export async function validate(
  deps: ConfigDeps,
  plan: Plan,
  format: "simple" | "json" = "simple",
): Promise<number> {
  const findings: Findings = { errors: new Set(), warnings: new Set() };
  const { errors, warnings } = findings;
  let code = 0;
  let approval = "";
  let settings: Settings = {};
  try {
    const loaded = await loadWithoutLog(deps, findings);
    settings = settingsOf(loaded.config);
    await checkAddresses(loaded.config, findings);
    await checkDataDirectory(loaded, findings);
    checkOutputs(loaded.config, findings);
    await checkClientCertificate(loaded.config, findings);
    await checkPeerCertificates(loaded.config, findings);
    approval = await checkPlan(plan, deps.disk, loaded, findings);
  } catch (error) {
    if (!(error instanceof StartupAborted)) throw error;
    // --help or --version.
    if (error.code === 0) return 0;
    code = error.code;
  }
  if (errors.size > 0) code ||= 1;
  if (format === "json") {
    const ok = code === 0;
    const message = ok ? approval : REFUSALS[plan.kind];
    const result = { ok, message, errors: [...errors], warnings: [...warnings], settings };
    deps.stdout(`${JSON.stringify(result)}\n`);
    return code;
  }
  for (const text of warnings) deps.stderr(`warning: ${printable(text)}\n`);
  for (const text of errors) deps.stderr(`error: ${printable(text)}\n`);
  deps.stderr(settingsText(settings));
  if (code === 0) deps.stdout(`${approval}\n`);
  else deps.stderr(`${REFUSALS[plan.kind]}\n`);
  return code;
}

/** Lists what the member would be, because a file that selects only defaults is valid too. */
function settingsOf(config: EtcdConfig): Settings {
  const urls = (list: readonly EtcdUrl[]): string => redactSecrets(urlTexts(list)).join(",");
  return {
    name: config.name,
    "data-dir": resolve(config.dataDir),
    "wal-dir": config.walDir && resolve(config.walDir),
    "listen-client-urls": urls(config.listenClientUrls),
    "advertise-client-urls": urls(config.advertiseClientUrls),
    "listen-peer-urls": urls(config.listenPeerUrls),
    "initial-advertise-peer-urls": urls(config.advertisePeerUrls),
  };
}

function settingsText(rows: Settings): string {
  const width = maxOf(Object.keys(rows).map(({ length }) => length));
  return Object.entries(rows)
    .filter(([, value]) => value !== "")
    .map(([name, value]) => `${name.padEnd(width)}  ${printable(value)}\n`)
    .join("");
}

/** Returns what to print if there are no errors. */
async function checkPlan(
  plan: Plan,
  disk: Disk,
  loaded: LoadedConfig,
  findings: Findings,
): Promise<string> {
  const { config, memberInitialized } = loaded;
  if (plan.kind === "restart") {
    if (memberInitialized) checkEtcdData(disk, config, { ...findings, isMigration: false });
    return "The configuration is valid.";
  }
  if (!memberInitialized) {
    findings.errors.add("run this check on a member's host, with its configuration");
    return "";
  }
  if (plan.kind === "migration") {
    const data = checkEtcdData(disk, config, { ...findings, isMigration: true });
    return plan.checkCluster(config, findings, data);
  }
  try {
    return checkRollback(plan.version, loaded, readStoredData(disk, config), findings);
  } catch (error) {
    findings.errors.add(`failed to read the database: ${(error as Error).message}`);
    return "";
  }
}

/** Loads the configuration, and turns its log lines into findings. @throws StartupAborted */
function loadWithoutLog(deps: ConfigDeps, findings: Findings): Promise<LoadedConfig> {
  const log = new LeveledLogger({
    write: (line) => recordLogLine(line, findings),
    flush() {},
    exit() {
      throw new StartupAborted(1);
    },
  });
  return loadConfig({
    ...deps,
    // The limits of this process say nothing about the service's.
    checkHost: checkAddon,
    makeLogger({ level, format, outputs }) {
      // Create a real logger only to validate its options. Log files are replaced with stderr, so
      // that none is created. `checkOutputs` checks those files separately.
      const streams = outputs.map((output) =>
        logFileOf(output) === undefined ? output : "stderr",
      );
      deps.makeLogger({ level, format, outputs: streams });
      return log;
    },
  });
}

function recordLogLine(
  { level, message, fields }: { level: Level; message: string; fields: Fields },
  { errors, warnings }: Findings,
): void {
  if (level === "debug" || level === "info" || SINGLE_PORT_WARNING.test(message)) return;
  const details = Object.entries(fields).map(([name, value]) => `${name}: ${String(value)}`);
  const text = details.length === 0 ? message : `${message} (${details.join("; ")})`;
  if (level !== "warn" || message === INVALID_FLAGS) {
    // If the only field is the error, report it without the log message. A message such as
    // "discovery failed" would mislead, because etcd uses it for any startup failure.
    errors.add(details.length === 1 && "error" in fields ? String(fields["error"]) : text);
  } else (TYPO_WARNING.test(message) ? errors : warnings).add(text);
}

// Addresses.

async function checkAddresses(config: EtcdConfig, { errors, warnings }: Findings): Promise<void> {
  const { listenPeerUrls, listenClientUrls, listenClientHttpUrls, listenMetricsUrls } = config;
  const clientUrls = [...listenClientUrls, ...listenClientHttpUrls];
  for (const url of [...listenPeerUrls, ...clientUrls, ...listenMetricsUrls]) {
    const reason = await listenError(url);
    if (reason !== undefined) errors.add(`cannot listen on ${url.text}: ${reason}`);
  }
  for (const [advertised, listening] of [
    [config.advertisePeerUrls, listenPeerUrls],
    [config.advertiseClientUrls, clientUrls],
  ] as const) {
    for (const { scheme, port, text } of advertised) {
      if (listening.some((url) => url.scheme === scheme && url.port === port)) continue;
      // This is not an error, because a proxy or a port mapping may be in between.
      warnings.add(`${text} is advertised, but no listen URL has that scheme and port`);
    }
  }
}

/** Binds a port that the kernel chooses, which shows whether this host has the address. */
async function listenError(url: EtcdUrl): Promise<string | undefined> {
  try {
    const [address] = endpointsOf([url.text]) as [ListenAddress];
    // Binding a socket file would delete the running member's.
    if (address.path !== null) return accessError(dirname(address.path));
    const listener = new Listener({ ...address, port: 0 });
    await listener.bind();
    listener.close();
    return undefined;
  } catch (error) {
    return systemErrorText(error) ?? (error as Error).message;
  }
}

function isListening({ host, port }: ListenAddress): Promise<boolean> {
  return new Promise((done) => {
    const socket = connectSocket({ host, port }).setTimeout(CONNECT_TIMEOUT_MS);
    const finish = (isConnected: boolean) => (): void => {
      socket.destroy();
      done(isConnected);
    };
    socket.on("connect", finish(true)).on("timeout", finish(false)).on("error", finish(false));
  });
}

// Files.

async function checkDataDirectory(
  { config, memberInitialized }: LoadedConfig,
  { errors, warnings }: Findings,
): Promise<void> {
  const { dataDir } = config;
  const { wal, database } = memberPaths({ dataDir, walDir: config.walDir || undefined });
  if (config.forceNewCluster) {
    errors.add("--force-new-cluster is set, so a restart would remove all other members");
  }
  const segments = memberInitialized
    ? readdirSync(wal).filter((name) => name.endsWith(".wal"))
    : [];
  for (const path of [
    dataDir,
    dirname(database),
    database,
    wal,
    ...segments.map((name) => join(wal, name)),
  ]) {
    const reason = accessError(nearestExisting(path));
    if (reason !== undefined) errors.add(`the data cannot be written: ${reason}`);
  }
  if (!memberInitialized) {
    const tcpUrls = config.listenPeerUrls.filter((url) => !isSocketFile(url));
    const isRunning = await Promise.all(endpointsOf(urlTexts(tcpUrls)).map(isListening));
    const empty = `${wal} has no WAL, so the member would start without data`;
    if (!isRunning.includes(true)) warnings.add(empty);
    else errors.add(`${empty}, although its peer port is in use; check --data-dir and --wal-dir`);
  } else if (!existsSync(database)) {
    errors.add(`${database} is missing, although ${wal} has a WAL; check --data-dir`);
  } else if (process.getuid?.() === 0 && statSync(database).uid !== 0) {
    warnings.add("file permissions were not checked; run this command as the member's user");
  }
}

function checkEtcdData(
  disk: Disk,
  config: EtcdConfig,
  { errors, warnings, isMigration }: Findings & { readonly isMigration: boolean },
): EtcdData | undefined {
  try {
    const data = inspectEtcdData(disk, config);
    const { v2Keys = [], needsFullStop, requiresLegacyAccess } = data ?? {};
    if (v2Keys.length > 0 && !config.discardsV2Data) errors.add(new V2DataError(v2Keys).message);
    // Without --migration, the question is whether this one member can be restarted.
    if (needsFullStop && !isMigration) errors.add(FULL_STOP_ADVICE);
    // With --migration, the running etcd is asked which value to recommend.
    if (requiresLegacyAccess && config.legacyAccess === undefined && !isMigration) {
      errors.add(MISSING_LEGACY_ACCESS);
    }
    return data;
  } catch (error) {
    const text = `failed to check the data's version and v2 keys: ${(error as Error).message}`;
    (isMigration ? errors : warnings).add(text);
    return undefined;
  }
}

function checkOutputs(
  { logOutputs, enableLogRotation, auditLog, auditLogRotation, backup }: EtcdConfig,
  { errors }: Findings,
): void {
  const check = (flag: string, path: string): void => {
    const reason = accessError(path);
    if (reason !== undefined) errors.add(`--${flag}: ${reason}`);
  };
  const fileOrParent = (path: string): string => (existsSync(path) ? path : dirname(path));
  for (const path of logOutputs.flatMap((output) => logFileOf(output) ?? [])) {
    check("log-outputs", enableLogRotation ? nearestExisting(path) : fileOrParent(path));
  }
  if (auditLog !== "") {
    check(
      "audit-log",
      auditLogRotation === "" ? fileOrParent(auditLog) : nearestExisting(dirname(auditLog)),
    );
  }
  if (backup !== undefined && !isS3Location(backup.directory)) {
    check("backup-dir", nearestExisting(backup.directory));
  }
}

/** Returns `path`, or the directory in which the member would begin to create it. */
function nearestExisting(path: string): string {
  return existsSync(path) ? path : nearestExisting(dirname(resolve(path)));
}

/** Returns why this process cannot write to a file or directory, or undefined if it can. */
function accessError(path: string): string | undefined {
  try {
    accessSync(path, constants.W_OK);
    return undefined;
  } catch (error) {
    return fileErrorText("write", path, error);
  }
}

// Certificates. Loading the configuration has already parsed the files and matched the keys.

async function checkClientCertificate(config: EtcdConfig, findings: Findings): Promise<void> {
  const { certFile, trustedCaFile } = config.tls;
  if (certFile === "" || !hasSecureClientUrl(config)) return;
  checkDates(certFile, trustedCaFile, findings);
  // This is not an error, because clients may use other names than the advertised ones.
  for (const reason of hostErrors(certFile, config.advertiseClientUrls))
    findings.warnings.add(reason);
  if (trustedCaFile === "") return;
  checkCaSubjects(trustedCaFile, findings);
  const renewal = renewedCaError(certFile, trustedCaFile);
  if (renewal !== undefined) findings.errors.add(renewal);
  // The clients' certificates are not available here. If the CA that is trusted for clients has
  // also signed the server's certificate, test a handshake with that certificate instead.
  const chain = readCertificates(certFile);
  if (!readCertificates(trustedCaFile).some((ca) => leadsTo(chain, ca))) return;
  const { serverCertError } = await handshakeWithSelf(config.tls, findings);
  if (serverCertError === undefined) return;
  const reason = openSslReason(serverCertError, certFile, trustedCaFile);
  findings.errors.add(`etcdctl would reject ${certFile}: ${reason}`);
}

/** Assumes that the other members have this member's CA bundle and restrictions. */
async function checkPeerCertificates(config: EtcdConfig, findings: Findings): Promise<void> {
  const { peerTls, advertisePeerUrls } = config;
  const { certFile, trustedCaFile, crlFile } = peerTls;
  if (certFile === "" || !config.listenPeerUrls.some(isSecure)) return;
  const { errors } = findings;
  const earlierCount = errors.size;
  // With DNS discovery, the certificate may name the domain instead of the host.
  if (config.discoverySrv === "") {
    for (const reason of hostErrors(certFile, advertisePeerUrls)) errors.add(reason);
  }
  const outgoingFile = peerTls.clientCertFile || certFile;
  for (const file of new Set([certFile, outgoingFile])) {
    checkDates(file, trustedCaFile, findings);
    if (trustedCaFile === "") continue;
    const chain = readCertificates(file);
    const reject = (reason: string) =>
      errors.add(`the other members would reject ${file}: ${reason}`);
    const cas = readCertificates(trustedCaFile);
    const renewal = renewedCaError(file, trustedCaFile);
    if (renewal !== undefined) errors.add(renewal);
    else if (!cas.some((ca) => leadsTo(chain, ca)))
      reject(`no CA in ${trustedCaFile} has signed it`);
    // If two CAs have the same subject and no key ID tells them apart, OpenSSL tries only the
    // first. A member that has not switched to the new CA yet puts the old one first, so it would
    // reject a certificate from the new one.
    const isShadowed = cas.some((ca) =>
      rivalsOf(ca, cas, chain).some(
        ({ validFrom, validTo }) =>
          Date.parse(validFrom) < Date.parse(ca.validFrom) && Date.now() < Date.parse(validTo),
      ),
    );
    if (isShadowed)
      reject(`no key ID tells its CA from an older one with the same subject in ${trustedCaFile}`);
    if (allowlistError(chain[0]!, peerTls) !== null) {
      reject("it has no name from --peer-cert-allowed-cn or --peer-cert-allowed-hostname");
    }
    if (file !== outgoingFile) continue;
    if (!allowsClientAuth(chain[0]!)) reject("its extended key usage lacks clientAuth");
    const revoked = crlFile === "" ? undefined : readRevocationList(crlFile);
    if (chain.some((link) => revoked?.has(link.serialNumber)))
      reject(`it is revoked in ${crlFile}`);
  }
  if (trustedCaFile === "") return;
  checkCaSubjects(trustedCaFile, findings);
  // The checks above explain the common mistakes better than OpenSSL's error would.
  if (errors.size > earlierCount) return;
  const { serverCertError, clientCertError } = await handshakeWithSelf(peerTls, findings);
  for (const [file, code] of [
    [certFile, serverCertError],
    [outgoingFile, clientCertError],
  ] as const) {
    if (code === undefined) continue;
    errors.add(
      `the other members would reject ${file}: ${openSslReason(code, file, trustedCaFile)}`,
    );
  }
}

async function handshakeWithSelf(tls: TlsOptions, { errors }: Findings) {
  const certFile = tls.clientCertFile || tls.certFile;
  const keyFile = tls.clientKeyFile || tls.keyFile;
  try {
    return await trialHandshake(
      contextOptions(tls, /* verifiesRemote */ true),
      contextOptions({ ...tls, certFile, keyFile }, /* verifiesRemote */ true),
    );
  } catch (error) {
    const reason = tlsErrorText(error as Error) ?? (error as Error).message.trim();
    errors.add(`a TLS handshake with ${tls.certFile} failed: ${reason}`);
    return { serverCertError: undefined, clientCertError: undefined };
  }
}

/** Node has no name for many of OpenSSL's errors, such as a violated name constraint. */
function openSslReason(code: string, file: string, caFile: string): string {
  if (code !== "UNSPECIFIED") return `its chain fails verification with ${code}`;
  return `OpenSSL does not accept its chain; for the reason, run "openssl verify -auth_level 1 -partial_chain -CAfile ${caFile} -untrusted ${file} ${file}"`;
}

function checkCaSubjects(caFile: string, { warnings }: Findings): void {
  const cas = readCertificates(caFile);
  for (const ca of cas.filter((ca) => namesakesOf(ca, cas).length > 0)) {
    warnings.add(
      `${caFile} has several CAs named "${subjectText(ca)}"; certificates without an authority key ID are accepted from only one of them`,
    );
  }
}

/** Checks a certificate, and that the port has at least one CA that is currently valid. */
function checkDates(certFile: string, caFile: string, { errors }: Findings): void {
  const nowMs = Date.now();
  const isCurrent = ({ validFrom, validTo }: { validFrom: string; validTo: string }): boolean =>
    Date.parse(validFrom) <= nowMs && nowMs <= Date.parse(validTo);
  const leaf = readCertificates(certFile)[0]!;
  if (!isCurrent(leaf))
    errors.add(`${certFile} is valid only from ${leaf.validFrom} to ${leaf.validTo}`);
  if (caFile !== "" && !readCertificates(caFile).some(isCurrent)) {
    errors.add(`every CA in ${caFile} has expired or is not valid yet`);
  }
}

function hostErrors(certFile: string, advertised: readonly EtcdUrl[]): string[] {
  const leaf = readCertificates(certFile)[0]!;
  return advertised.flatMap((url) => {
    const reason = url.scheme === "https" ? hostnameError(leaf, url.hostname) : null;
    return reason === null ? [] : `${certFile} does not match ${url.text}: ${reason}`;
  });
}
