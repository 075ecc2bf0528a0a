// Tests nginx and haproxy in front of a member, each with its documented configuration for gRPC and
// HTTP. Also tests clients that offer an h2c upgrade with every plaintext request, as Java's
// HttpClient and `curl --http2` do. Needs nginx, haproxy, curl and a JDK in PATH.
//
//   npm run test:e2e -- proxies [ETCD]        ETCD is another server binary to test

import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import WebSocket from "ws";
import { Client } from "../../src/client/rpc/client.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePort, freePorts } from "../support/ports.ts";

const START_WITHIN_MS = 10_000;
const EVENT_WITHIN_MS = 10_000;

const folder = mkdtempSync(join(tmpdir(), "quorate-proxies-"));
// nginx's workers run as another user.
chmodSync(folder, 0o755);
const key = Buffer.from("name");
const base64 = (text: string): string => Buffer.from(text).toString("base64");

/** The addresses through which a client reaches the member, for gRPC and for plain HTTP. */
interface Route {
  readonly name: string;
  readonly grpc: string;
  readonly http: string;
}

async function nginx(member: string): Promise<[Route, ChildProcess]> {
  const [grpc, http] = [await freePort(), await freePort()];
  const file = join(folder, "nginx.conf");
  const text = `daemon off; pid ${folder}/nginx.pid; error_log stderr;
    events {}
    http {
      access_log off;
      client_body_temp_path ${folder}/body; proxy_temp_path ${folder}/proxy;
      fastcgi_temp_path ${folder}/f; uwsgi_temp_path ${folder}/u; scgi_temp_path ${folder}/s;
      map $http_upgrade $connection_upgrade { default upgrade; '' close; }
      server { listen 127.0.0.1:${grpc} http2; location / { grpc_pass grpc://${member}; } }
      server {
        listen 127.0.0.1:${http};
        location / {
          proxy_pass http://${member};
          proxy_buffering off;
        }
        location = /v3/watch {
          proxy_pass http://${member};
          proxy_buffering off;
          proxy_http_version 1.1;
          proxy_set_header Upgrade $http_upgrade;
          proxy_set_header Connection $connection_upgrade;
        }
      }
    }`;
  writeFileSync(file, text);
  const child = await startProxy("nginx", ["-c", file], [grpc, http]);
  return [{ name: "nginx", grpc: `127.0.0.1:${grpc}`, http: `127.0.0.1:${http}` }, child];
}

async function haproxy(member: string): Promise<[Route, ChildProcess]> {
  const [grpc, http] = [await freePort(), await freePort()];
  const file = join(folder, "haproxy.cfg");
  const text = `defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  timeout tunnel 60s
frontend grpc
  bind 127.0.0.1:${grpc} proto h2
  default_backend grpc
backend grpc
  option httpchk GET /health
  server m1 ${member} proto h2 check check-proto h1
frontend http
  bind 127.0.0.1:${http}
  default_backend http
backend http
  option httpchk GET /health
  server m1 ${member} check
`;
  writeFileSync(file, text);
  const child = await startProxy("haproxy", ["-f", file, "-db"], [grpc, http]);
  return [{ name: "haproxy", grpc: `127.0.0.1:${grpc}`, http: `127.0.0.1:${http}` }, child];
}

/** Starts a process and waits until it listens on `ports`. */
async function startProxy(
  program: string,
  args: readonly string[],
  ports: readonly number[],
): Promise<ChildProcess> {
  const child = spawn(program, args, { stdio: "inherit" });
  const endMs = performance.now() + START_WITHIN_MS;
  for (const port of ports) {
    while (!(await isOpen(port))) {
      if (child.exitCode !== null || performance.now() > endMs)
        throw new Error(`${program} did not start`);
      await sleep(50);
    }
  }
  return child;
}

function isOpen(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1");
    socket.on("connect", () => resolve(true));
    socket.on("error", () => resolve(false));
    socket.on("connect", () => socket.end());
  });
}

// ── requests that every proxy must forward ──

async function grpcCalls({ grpc }: Route): Promise<void> {
  const client = new Client({ endpoints: [grpc] });
  const value = Buffer.alloc(1_000_000, "v");
  await client.kv.put({ key, value });
  const { kvs } = await client.kv.range({ key });
  check(Buffer.from(kvs[0]!.value).equals(value), "a large value is returned intact");
  await client.kv.range({}).then(
    () => check(false, "an empty key is rejected"),
    (error: Error) => check(/key is not provided/.test(error.message), "errors keep their message"),
  );
  const watcher = client.watcher({ key });
  const event = nextValue(watcher);
  await client.kv.put({ key, value: Buffer.from("new") });
  check((await event) === "new", "a watch sees a change");
  await watcher.close();
  client.close();
}

async function nextValue(watcher: ReturnType<Client["watcher"]>): Promise<string> {
  for await (const { events } of watcher) {
    const last = events.at(-1);
    if (last?.kv !== undefined) return Buffer.from(last.kv.value).toString();
  }
  return "";
}

async function json({ http }: Route): Promise<void> {
  const post = async (path: string, body: unknown): Promise<Response> =>
    fetch(`http://${http}${path}`, { method: "POST", body: JSON.stringify(body) });
  const value = base64("x".repeat(500_000));
  check((await post("/v3/kv/put", { key: base64("json"), value })).ok, "a put");
  const found = (await (await post("/v3/kv/range", { key: base64("json") })).json()) as {
    kvs: { value: string }[];
  };
  check(found.kvs[0]!.value === value, "a range");
  const watch = await post("/v3/watch", { create_request: { key: base64("json") } });
  const reader = watch.body!.pipeThrough(new TextDecoderStream()).getReader();
  check(/"created":\s?true/.test((await reader.read()).value ?? ""), "a watch is created");
  const event = reader.read();
  await post("/v3/kv/put", { key: base64("json"), value: base64("seen") });
  const text = (await within(event, "an event")).value ?? "";
  check(text.includes(base64("seen")), "a watch sees a change");
  await reader.cancel();
}

async function webSocket({ http }: Route): Promise<void> {
  const socket = new WebSocket(`ws://${http}/v3/watch`);
  const messages: string[] = [];
  const event = new Promise<void>((resolve, reject) => {
    socket.on("error", reject);
    socket.on("open", () => socket.send(`{"create_request":{"key":"${base64("ws")}"}}`));
    socket.on("message", (data) => {
      messages.push(String(data));
      if (messages.length === 2) resolve();
      else void put();
    });
  });
  const put = (): Promise<unknown> =>
    fetch(`http://${http}/v3/kv/put`, { method: "POST", body: `{"key":"${base64("ws")}"}` });
  await within(event, "an event");
  check(/"mod_revision"/.test(messages[1]!), "a WebSocket sees a change");
  socket.terminate();
}

// ── clients that offer HTTP/2 ──

const JAVA = `import java.net.URI;
import java.net.http.*;

public class Probe {
  public static void main(String[] args) throws Exception {
    HttpClient client = HttpClient.newHttpClient();
    for (int i = 0; i < 3; i++) {
      HttpRequest get = HttpRequest.newBuilder(URI.create(args[0] + "/health")).build();
      HttpRequest post = HttpRequest.newBuilder(URI.create(args[0] + "/v3/kv/range"))
          .POST(HttpRequest.BodyPublishers.ofString("{\\"key\\":\\"bmFtZQ==\\"}")).build();
      for (HttpRequest request : new HttpRequest[] {get, post}) {
        HttpResponse<String> response = client.send(request, HttpResponse.BodyHandlers.ofString());
        System.out.println(response.statusCode() + " " + response.version() + " " + response.body());
      }
    }
  }
}
`;

function h2cUpgrade({ http }: Route): void {
  const file = join(folder, "Probe.java");
  writeFileSync(file, JAVA);
  const lines = execFileSync("java", [file, `http://${http}`], { encoding: "utf8" })
    .trim()
    .split("\n");
  check(lines.length === 6 && lines.every((line) => line.startsWith("200 ")), "Java's HttpClient");
  const curl = (...args: string[]): string =>
    execFileSync("curl", ["-sS", "--http2", ...args], { encoding: "utf8" });
  check(curl(`http://${http}/health`).includes('"true"'), "curl --http2, GET");
  const body = '{"key":"bmFtZQ=="}';
  check(curl("-d", body, `http://${http}/v3/kv/range`).includes('"kvs"'), "curl --http2, POST");
}

// ── main ──

let failures = 0;

function check(passed: boolean, what: string): void {
  if (!passed) failures++;
  console.log(`    ${passed ? "✔" : "✖"} ${what}`);
}

function within<T>(promise: Promise<T>, what: string): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error(`timed out: ${what}`)), EVENT_WITHIN_MS);
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

const program = process.argv[3] ?? OUR_ETCD;
const member = await MemberProcess.start(program, join(folder, "m1"), await freePorts());
const children: ChildProcess[] = [];
try {
  const routes: Route[] = [{ name: "direct", grpc: member.endpoint, http: member.endpoint }];
  for (const proxy of [nginx, haproxy]) {
    const [route, child] = await proxy(member.endpoint);
    routes.push(route);
    children.push(child);
  }
  for (const route of routes) {
    console.log(route.name);
    for (const suite of [grpcCalls, json, webSocket, h2cUpgrade]) {
      console.log(`  ${suite.name}`);
      try {
        await suite(route);
      } catch (error) {
        check(false, String(error));
      }
    }
  }
} finally {
  for (const child of children) child.kill();
  await member.stop();
  rmSync(folder, { recursive: true, force: true });
}
process.exit(failures === 0 ? 0 : 1);
