// Runs a real S3 server, SeaweedFS, on the loopback interface. micromamba installs it on first use.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdirSync, openSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { CreateBucketCommand, PutObjectCommand, S3Client } from "@aws-sdk/client-s3";
import { condaBinaries } from "../../tools/conda.ts";
import { killOnExit } from "./kill-on-exit.ts";
import { consecutivePorts } from "./ports.ts";
import { until } from "./until.ts";

const BUCKET = "backups";
const CREDENTIALS = { accessKeyId: "test-access-key", secretAccessKey: "test-secret-key" };

export interface S3Server {
  /** A value for --backup-dir. */
  readonly location: string;
  /** The environment variables that a member or a tool needs. */
  readonly env: Readonly<Record<string, string>>;
  /** With SIGSTOP the server hangs, and with SIGCONT it continues. */
  signal(signal: NodeJS.Signals): void;
  stop(): Promise<void>;
}

/** Starts a server with one bucket. Its data and its log are in `<directory>/s3`. */
export async function startS3Server(directory: string): Promise<S3Server> {
  const dataDir = join(directory, "s3");
  mkdirSync(dataDir, { recursive: true });
  const { accessKeyId: accessKey, secretAccessKey: secretKey } = CREDENTIALS;
  const identity = { name: "test", credentials: [{ accessKey, secretKey }], actions: ["Admin"] };
  writeFileSync(join(dataDir, "s3.json"), JSON.stringify({ identities: [identity] }));
  const port = await consecutivePorts(8);
  const portFlags = ["s3", "master", "volume", "filer"].flatMap((service, at) => [
    `-${service}.port=${port + 2 * at}`,
    `-${service}.port.grpc=${port + 2 * at + 1}`,
  ]);
  const flags = [
    ...["-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-s3.config=s3.json"],
    ...["-volume.max=100", "-master.volumeSizeLimitMB=1024", "-master.raftHashicorp"],
    ...["-master.telemetry=false", "-s3.port.iceberg=0"],
  ];
  const log = openSync(join(dataDir, "weed.log"), "a");
  const args = ["server", ...flags, ...portFlags];
  const weed = join(condaBinaries("seaweedfs"), "weed");
  const child = spawn(weed, args, { cwd: dataDir, stdio: ["ignore", log, log] });
  closeSync(log);
  killOnExit(child);
  const exited = once(child, "exit");
  const endpoint = `http://127.0.0.1:${port}`;
  const options = { endpoint, region: "us-east-1", credentials: CREDENTIALS, forcePathStyle: true };
  const client = new S3Client({ ...options, maxAttempts: 1 });
  const isWritable = async (): Promise<boolean> => {
    if (child.exitCode !== null) throw new Error(`SeaweedFS has exited; see ${dataDir}/weed.log`);
    await client.send(new CreateBucketCommand({ Bucket: BUCKET })).catch(() => {});
    const put = new PutObjectCommand({ Bucket: BUCKET, Key: "ready", Body: "ready" });
    return client.send(put).then(
      () => true,
      () => false,
    );
  };
  await until(isWritable, { next: () => sleep(250), what: "SeaweedFS to accept writes" });
  client.destroy();
  return {
    location: `s3://${BUCKET}/cluster?endpoint=${endpoint}`,
    env: { AWS_ACCESS_KEY_ID: accessKey, AWS_SECRET_ACCESS_KEY: secretKey },
    signal: (signal) => void child.kill(signal),
    async stop() {
      child.ref();
      child.kill("SIGKILL");
      await exited;
    },
  };
}
