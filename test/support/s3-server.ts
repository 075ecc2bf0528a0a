// Runs a real S3 server, SeaweedFS or MinIO, on the loopback interface. micromamba installs it on
// first use.

import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdirSync, openSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { CreateBucketCommand, PutObjectCommand, S3Client } from "@aws-sdk/client-s3";
import { condaBinaries } from "../../tools/conda.ts";
import { killOnExit } from "./kill-on-exit.ts";
import type { CertificateAuthority } from "./net/authority.ts";
import { consecutivePorts } from "./ports.ts";
import { until } from "./until.ts";

const BUCKET = "backups";
const CREDENTIALS = { accessKeyId: "test-access-key", secretAccessKey: "test-secret-key" };
/** The servers accept virtual-hosted-style requests under this name, which no DNS server knows. */
export const S3_DOMAIN = "s3.test";

export interface S3Server {
  readonly endpoint: string;
  /** A value for --backup-dir. */
  readonly location: string;
  /** The environment variables that a member or a tool needs, apart from the CA. */
  readonly env: Readonly<Record<string, string>>;
  /** A client for setting up and inspecting buckets. */
  readonly client: S3Client;
  /** With SIGSTOP the server hangs, and with SIGCONT it continues. */
  signal(signal: NodeJS.Signals): void;
  stop(): Promise<void>;
}

/** A server's command. It runs in its data directory, where any TLS certificate is in `tls/`. */
type Launch = (dataDir: string, port: number, hasTls: boolean) => ServerCommand;

interface ServerCommand {
  readonly program: string;
  readonly args: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
}

const seaweedFs: Launch = (dataDir, port, hasTls) => {
  const { accessKeyId: accessKey, secretAccessKey: secretKey } = CREDENTIALS;
  const identity = { name: "test", credentials: [{ accessKey, secretKey }], actions: ["Admin"] };
  writeFileSync(join(dataDir, "s3.json"), JSON.stringify({ identities: [identity] }));
  const portFlags = ["s3", "master", "volume", "filer"].flatMap((service, at) => [
    `-${service}.port=${port + 2 * at}`,
    `-${service}.port.grpc=${port + 2 * at + 1}`,
  ]);
  const flags = [
    ...["-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-s3.config=s3.json"],
    ...["-volume.max=100", "-master.volumeSizeLimitMB=1024", "-master.raftHashicorp"],
    ...["-master.telemetry=false", "-s3.port.iceberg=0", `-s3.domainName=${S3_DOMAIN}`],
    ...(hasTls ? ["-s3.cert.file=tls/public.crt", "-s3.key.file=tls/private.key"] : []),
  ];
  const program = join(condaBinaries("seaweedfs"), "weed");
  return { program, args: ["server", ...flags, ...portFlags] };
};

const minio: Launch = (_dataDir, port) => ({
  program: join(condaBinaries("minio-server"), "minio"),
  args: ["server", "data", `--address=127.0.0.1:${port}`, "--certs-dir=tls"],
  env: {
    MINIO_ROOT_USER: CREDENTIALS.accessKeyId,
    MINIO_ROOT_PASSWORD: CREDENTIALS.secretAccessKey,
    MINIO_DOMAIN: S3_DOMAIN,
    MINIO_KMS_SECRET_KEY: `test:${randomBytes(32).toString("base64")}`,
    MINIO_BROWSER: "off",
    MINIO_UPDATE: "off",
  },
});

const PRODUCTS = { SeaweedFS: seaweedFs, MinIO: minio };

export interface S3ServerOptions {
  /** Default: SeaweedFS. */
  readonly product?: "SeaweedFS" | "MinIO";
  /** If set, the server uses TLS, with a certificate from this CA. */
  readonly ca?: CertificateAuthority;
}

/** Starts a server with one bucket. Its data and its log are in `<directory>/s3`. */
export async function startS3Server(
  directory: string,
  { product = "SeaweedFS", ca }: S3ServerOptions = {},
): Promise<S3Server> {
  const dataDir = join(directory, "s3");
  mkdirSync(join(dataDir, "tls"), { recursive: true });
  if (ca !== undefined) {
    const { cert, key } = ca.issue("s3", { hosts: ["127.0.0.1", S3_DOMAIN, `*.${S3_DOMAIN}`] });
    writeFileSync(join(dataDir, "tls", "public.crt"), cert);
    writeFileSync(join(dataDir, "tls", "private.key"), key);
  }
  const port = await consecutivePorts(8);
  const { program, args, env } = PRODUCTS[product](dataDir, port, ca !== undefined);
  const log = openSync(join(dataDir, "server.log"), "a");
  const child = spawn(program, args, {
    cwd: dataDir,
    env: { ...process.env, ...env },
    stdio: ["ignore", log, log],
  });
  closeSync(log);
  killOnExit(child);
  const exited = once(child, "exit");
  const endpoint = `${ca === undefined ? "http" : "https"}://127.0.0.1:${port}`;
  const client = new S3Client({
    endpoint,
    region: "us-east-1",
    credentials: CREDENTIALS,
    forcePathStyle: true,
    maxAttempts: 1,
    requestHandler: { httpsAgent: { ca: ca?.cert } },
  });
  const isWritable = async (): Promise<boolean> => {
    if (child.exitCode !== null)
      throw new Error(`${product} has exited; see ${dataDir}/server.log`);
    await client.send(new CreateBucketCommand({ Bucket: BUCKET })).catch(() => {});
    const put = new PutObjectCommand({ Bucket: BUCKET, Key: "ready", Body: "ready" });
    return client.send(put).then(
      () => true,
      () => false,
    );
  };
  await until(isWritable, { next: () => sleep(250), what: `${product} to accept writes` });
  return {
    endpoint,
    location: `s3://${BUCKET}/cluster?endpoint=${endpoint}`,
    env: {
      AWS_ACCESS_KEY_ID: CREDENTIALS.accessKeyId,
      AWS_SECRET_ACCESS_KEY: CREDENTIALS.secretAccessKey,
    },
    client,
    signal: (signal) => void child.kill(signal),
    async stop() {
      client.destroy();
      child.ref();
      child.kill("SIGKILL");
      await exited;
    },
  };
}
