import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { copyFileSync, rmSync, writeFileSync } from "node:fs";
import { Socket } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import { CertificateAuthority } from "../../../test/support/net/authority.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { silentLogger } from "../../base/log.ts";
import { MAX_DISCONNECTED_CLIENTS } from "./ca-users.ts";
import { ExpiryMonitor } from "./expiry-monitor.ts";
import type { TlsOptions } from "./options.ts";
import { UNTRUSTED_CLIENT } from "./tls-error-text.ts";

const DAY_MS = 24 * 3600 * 1000;

const root = temporaryDirectory("expiry");

test("a warning is logged daily from 30 days before expiry until the file is replaced", () => {
  const clock = new SteppedClock(Date.now());
  const warnings: string[] = [];
  const log = {
    ...silentLogger,
    warn: (text: string, fields = {}) => {
      warnings.push(`${text} ${(fields as Record<string, unknown>)["days-left"]}`);
    },
  };
  const monitor = new ExpiryMonitor(clock, log);
  const authority = new CertificateAuthority(root, "ca", undefined, /* days */ 300);
  const member = authority.issue("member", { days: 32.5 });
  monitor.add("client", { ...member, trustedCaFile: authority.certFile });
  clock.advance(2 * DAY_MS);
  assert.deepEqual(warnings, []);
  clock.advance(2 * DAY_MS);
  assert.deepEqual(warnings, [
    "a TLS certificate expires soon 29",
    "a TLS certificate expires soon 28",
  ]);
  const renewed = authority.issue("renewed", { days: 100 });
  writeFileSync(member.certFile, renewed.cert);
  copyFileSync(renewed.keyFile, member.keyFile);
  clock.advance(50 * DAY_MS);
  assert.equal(warnings.length, 2);
  const [file] = monitor.files();
  assert.deepEqual([file!.port, file!.source], ["client", member.certFile]);
  assert.ok(Math.abs(file!.expiresUnixMs - Date.now() - 100 * DAY_MS) < DAY_MS);
  clock.advance(50 * DAY_MS);
  assert.equal(warnings.at(-1), "a TLS certificate has expired undefined");
  monitor.close();
});

function daysLeft(monitor: ExpiryMonitor): string[] {
  return monitor.inUse().map(({ kind, subject, expiresUnixMs }) => {
    return `${kind} ${subject} ${Math.round((expiresUnixMs - Date.now()) / DAY_MS)}`;
  });
}

/** Returns an old CA, its successor, and a bundle of both. */
function rotation(): [CertificateAuthority, CertificateAuthority, string] {
  const [old, next] = [
    new CertificateAuthority(root, "old", undefined, /* days */ 40),
    new CertificateAuthority(root, "next"),
  ];
  const bundle = join(root, "bundle.crt");
  writeFileSync(bundle, old.cert + next.cert);
  return [old, next, bundle];
}

test("the earliest expiry in a certificate chain is reported", (t) => {
  const monitor = new ExpiryMonitor(new SteppedClock(Date.now()), silentLogger);
  t.after(() => monitor.close());
  const intermediate = new CertificateAuthority(
    root,
    "intermediate",
    new CertificateAuthority(root, "root"),
    /* days */ 40,
  );
  const member = intermediate.issue("member");
  writeFileSync(member.certFile, member.cert + intermediate.cert);
  monitor.add("peer", member);
  assert.deepEqual(daysLeft(monitor), ["member CN=intermediate 40"]);
});

test("unusable files are reported, and so is the expiry of the certificate still in use", (t) => {
  const monitor = new ExpiryMonitor(new SteppedClock(Date.now()), silentLogger);
  t.after(() => monitor.close());
  const authority = new CertificateAuthority(root, "issuer");
  const member = authority.issue("served", { days: 2 });
  const renewed = authority.issue("renewed");
  monitor.add("peer", member);
  rmSync(member.certFile);
  assert.match(monitor.errors().join(), /no such file/);
  assert.deepEqual(daysLeft(monitor), ["member CN=served 2"]);
  copyFileSync(renewed.certFile, member.certFile);
  assert.match(monitor.errors().join(), /private key does not match/);
  assert.deepEqual(daysLeft(monitor), ["member CN=served 2"]);
  copyFileSync(renewed.keyFile, member.keyFile);
  assert.deepEqual([monitor.errors(), daysLeft(monitor)], [[], ["member CN=renewed 100"]]);
});

test("during a CA rotation, the old CA is tracked until the member's certificate is reissued", (t) => {
  const monitor = new ExpiryMonitor(new SteppedClock(Date.now()), silentLogger);
  t.after(() => monitor.close());
  const [old, next, trustedCaFile] = rotation();
  const member = old.issue("member");
  monitor.add("peer", { ...member, trustedCaFile });
  assert.deepEqual(daysLeft(monitor), ["member CN=member 100", "ca CN=old 40"]);
  const reissued = next.issue("member");
  copyFileSync(reissued.certFile, member.certFile);
  copyFileSync(reissued.keyFile, member.keyFile);
  assert.deepEqual(daysLeft(monitor), ["member CN=member 100", "ca CN=next 300"]);
});

test("a client's certificate and its CA are tracked until its last connection closes", async (t) => {
  const monitor = new ExpiryMonitor(new SteppedClock(Date.now()), silentLogger);
  t.after(() => monitor.close());
  const [old, next, trustedCaFile] = rotation();
  monitor.add("client", { ...next.issue("member"), trustedCaFile });
  const { cert } = old.issue("app", { days: 2 });
  const sockets = [new Socket(), new Socket()];
  for (const socket of sockets) monitor.trackClient(socket, [new X509Certificate(cert)]);
  for (const socket of sockets) {
    assert.deepEqual(daysLeft(monitor), [
      "member CN=member 100",
      "ca CN=old 40",
      "client CN=app 2",
    ]);
    await once(socket.destroy(), "close");
  }
  assert.deepEqual(daysLeft(monitor), ["member CN=member 100", "ca CN=next 300"]);
});

test("only the client certificates that expire first are reported", () => {
  const monitor = new ExpiryMonitor(new SteppedClock(Date.now()), silentLogger);
  const authority = new CertificateAuthority(root, "clients");
  for (const days of [9, 5, 7, 8, 3, 6]) {
    monitor.trackClient(new Socket(), [new X509Certificate(authority.issue("app", { days }).cert)]);
  }
  assert.deepEqual(daysLeft(monitor), ["client CN=app 3", "client CN=app 5", "client CN=app 6"]);
});

test("a client whose CA has been retired is recognized by its address", () => {
  const monitor = new ExpiryMonitor(new SteppedClock(Date.now()), silentLogger);
  const [old, next, trustedCaFile] = rotation();
  monitor.add("client", { ...next.issue("member"), trustedCaFile });
  const socket = Object.assign(new EventEmitter(), { remoteAddress: "10.0.0.1" });
  monitor.trackClient(socket as Socket, [new X509Certificate(old.issue("shop").cert)]);
  const nameAt = (address: string, reason = UNTRUSTED_CLIENT) =>
    monitor.knownClientName([], { address, reason });
  assert.equal(nameAt("10.0.0.1"), undefined);
  writeFileSync(trustedCaFile, next.cert);
  assert.deepEqual(
    [nameAt("10.0.0.1"), nameAt("10.0.0.2"), nameAt("10.0.0.1", "EOF")],
    ["shop", undefined, undefined],
  );
  // A stranger at that address is not mistaken for a reissued client, or one with an unknown CA.
  monitor.trackClient(socket as Socket, [new X509Certificate(next.issue("shop").cert)]);
  monitor.trackClient(socket as Socket, [new X509Certificate(old.issue("unknown").cert)]);
  assert.equal(nameAt("10.0.0.1"), undefined);
  monitor.close();
});

test("a CA is in use until its clients have connected with other certificates, or are forgotten", () => {
  const clock = new SteppedClock(Date.now());
  const monitor = new ExpiryMonitor(clock, silentLogger);
  const [old, next, trustedCaFile] = rotation();
  monitor.add("client", { ...next.issue("member"), trustedCaFile });
  const connect = (ca: CertificateAuthority, name: string): Socket => {
    const socket = new Socket();
    monitor.trackClient(socket, [new X509Certificate(ca.issue(name).cert)]);
    return socket;
  };
  const usersOf = (subject: string): string[] => {
    const { signsMember, clients } = monitor.trustedCas().find((ca) => ca.subject === subject)!;
    const names = clients.map(({ name, idleMs }) => `${name.split(" ")[0]} ${idleMs / DAY_MS}`);
    return signsMember ? ["member", ...names] : names;
  };
  const shop = connect(old, "shop");
  for (const name of ["cron", "gone"]) connect(old, name).emit("close");
  clock.advance(DAY_MS);
  assert.deepEqual(usersOf("CN=old"), ["CN=shop 0", "CN=gone 1", "CN=cron 1"]);
  connect(next, "cron");
  connect(next, "shop");
  assert.deepEqual(usersOf("CN=old"), ["CN=shop 0", "CN=gone 1"]);
  shop.emit("close");
  clock.advance(8 * DAY_MS);
  assert.deepEqual(usersOf("CN=old"), []);
  assert.deepEqual(usersOf("CN=next"), ["member", "CN=cron 0", "CN=shop 0"]);

  const certificate = new X509Certificate(old.issue("pod").cert);
  for (let at = 0; at <= MAX_DISCONNECTED_CLIENTS; at++) {
    const socket = Object.assign(new EventEmitter(), { remoteAddress: `2001:db8::${at}` });
    monitor.trackClient(socket as Socket, [certificate]);
    socket.emit("close");
  }
  const { clientCount } = monitor.trustedCas().find(({ subject }) => subject === "CN=old")!;
  assert.equal(clientCount, MAX_DISCONNECTED_CLIENTS);
  monitor.close();
});

test("the peer port admits clients if it trusts their CA and allows any name", () => {
  const [shared, separate] = rotation();
  const admitsClients = (clientCa: CertificateAuthority, peer: Partial<TlsOptions> = {}) => {
    const monitor = new ExpiryMonitor(new SteppedClock(Date.now()), silentLogger);
    const member = shared.issue("member");
    monitor.add("client", { ...member, trustedCaFile: clientCa.certFile });
    monitor.add("peer", { ...member, trustedCaFile: shared.certFile, ...peer });
    monitor.close();
    return monitor.peerPortAdmitsClients();
  };
  assert.equal(admitsClients(shared), true);
  assert.equal(admitsClients(new CertificateAuthority(root, "intermediate", shared)), true);
  assert.equal(admitsClients(separate), false);
  assert.equal(admitsClients(shared, { allowedCns: ["member"] }), false);
  assert.equal(admitsClients(shared, { allowedHostnames: ["n1"] }), false);
});
