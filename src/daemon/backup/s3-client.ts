// Creates the AWS SDK's S3 client, so that a configuration that works for the aws CLI works here.
//
// The SDK reads most standard settings itself: credentials, endpoints, retries and checksums. This
// module adds the ones that only the CLI knows. And whereas the CLI reads its files for every
// command, the SDK reads them once, so the client is replaced whenever a file has changed. That is
// how a running member picks up rotated credentials and CAs.

import { isDeepStrictEqual } from "node:util";
import { S3Client, type S3ClientConfig } from "@aws-sdk/client-s3";
import { getProfileName, parseKnownFiles } from "@smithy/core/config";
import { shortDurationText } from "../../base/duration-text.ts";
import { readCaBundle, systemCas } from "../../net/tls/context.ts";
import type { S3Location } from "./location.ts";
import { CONNECT_TIMEOUT_MS, S3Agent, s3Trust } from "./s3-agent.ts";
import { describeErrors, S3Error } from "./s3-errors.ts";
import { splitUploads } from "./s3-limits.ts";

/** The SDK would wait forever for a `credential_process`. */
const CREDENTIALS_TIMEOUT_MS = 2 * 60_000;
/** The files are read at most this often, because a restore makes hundreds of requests a second. */
const RELOAD_INTERVAL_MS = 1000;
/** Servers other than Amazon's usually ignore the region, but request signing requires a region. */
const DEFAULT_REGION = "us-east-1";

/** The settings of one section of the AWS files. A nested setting has a name like "s3.NAME". */
type Section = Readonly<Record<string, string | undefined>>;

/** Everything that a client takes from files. */
interface Settings {
  /** All sections of the configuration and credentials files, because profiles refer to others. */
  readonly sections: Readonly<Record<string, Section>>;
  readonly profile: Section;
  /** PEM bundles. Empty means the CAs that are built into Node.js. */
  readonly cas: Buffer[];
}

/**
 * Returns a function that provides a client with the current settings. That function rejects if a
 * setting is invalid, or if there are no credentials. An operation keeps its client until it ends.
 */
export function s3ClientProvider(location: S3Location): () => Promise<S3Client> {
  // Silence the SDK's warning that its future releases will not support this Node.js version. The
  // SDK is bundled with Quorate, so an operator cannot act on that warning.
  process.env["AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED"] = "true";
  let current: { readonly settings: Settings; readonly client: S3Client } | undefined;
  async function reload(): Promise<S3Client> {
    const settings = await readSettings();
    if (current === undefined || !isDeepStrictEqual(settings, current.settings)) {
      // The old client may still be in use. Its idle connections last until the server closes them.
      current = { settings, client: createClient(location, settings) };
    }
    const { client } = current;
    // A client remembers a request for credentials that is stuck, so a failure discards it.
    await loadCredentials(client).catch((error: Error) => {
      current = undefined;
      throw new S3Error("Loading credentials for", { Bucket: location.bucket }, error);
    });
    return client;
  }
  let latest: Promise<S3Client>;
  let reloadAtMs = 0;
  return () => {
    if (performance.now() >= reloadAtMs) {
      // Reloads must not overlap, because the SDK reads on the thread pool that the WAL uses.
      reloadAtMs = Infinity;
      latest = reload().finally(() => (reloadAtMs = performance.now() + RELOAD_INTERVAL_MS));
    }
    return latest;
  };
}

/** Returns immediately if the client has credentials that have not expired. */
function loadCredentials(client: S3Client): Promise<unknown> {
  let timer: NodeJS.Timeout;
  return new Promise((resolve, reject) => {
    const error = new Error(`no response within ${shortDurationText(CREDENTIALS_TIMEOUT_MS)}`);
    timer = setTimeout(reject, CREDENTIALS_TIMEOUT_MS, error);
    client.config.credentials().then(resolve, reject);
  }).finally(() => clearTimeout(timer));
}

async function readSettings(): Promise<Settings> {
  // This also refreshes the SDK's cache of the files, from which a new client takes its settings.
  const sections = await parseKnownFiles({ ignoreCache: true });
  const profile = sections[getProfileName({})] ?? {};
  return { sections, profile, cas: readCas(profile) };
}

/** As in the aws CLI, a configured bundle replaces all other CAs. */
function readCas(profile: Section): Buffer[] {
  const bundle = process.env["AWS_CA_BUNDLE"] || profile["ca_bundle"];
  if (bundle) return [readCaBundle(bundle)];
  const system = systemCas();
  // Node.js adds these only to its built-in CAs.
  const extra = process.env["NODE_EXTRA_CA_CERTS"];
  return extra ? [system, readCaBundle(extra)] : [system];
}

function createClient(location: S3Location, settings: Settings): S3Client {
  const { env } = process;
  const { endpoint } = location;
  const { profile, cas } = settings;
  const hasCustomEndpoint = endpoint !== undefined || configuresEndpoint(settings);
  // Without a region, the SDK uses the region of the EC2 instance.
  const region =
    location.region ||
    env["AWS_REGION"] ||
    env["AWS_DEFAULT_REGION"] ||
    profile["region"] ||
    (hasCustomEndpoint ? DEFAULT_REGION : undefined);
  const style = profile["s3.addressing_style"];
  const trust = s3Trust(cas);
  const client = new S3Client({
    ...(endpoint === undefined ? {} : { endpoint }),
    ...(region === undefined ? {} : { region }),
    ...environmentCredentials(),
    forcePathStyle: style === "path" || (style !== "virtual" && hasCustomEndpoint),
    followRegionRedirects: true,
    // Every backup file contains its own SHA-256, which also covers a resumed download.
    responseChecksumValidation: "WHEN_REQUIRED",
    // With a custom agent, the SDK would send this header but not wait for the server's response.
    expectContinueHeader: false,
    requestHandler: {
      connectionTimeout: CONNECT_TIMEOUT_MS,
      // `S3Agent` sets the other timeouts.
      socketTimeout: 0,
      httpAgent: new S3Agent("http:", trust),
      httpsAgent: new S3Agent("https:", trust),
    },
  });
  describeErrors(client);
  splitUploads(client);
  return client;
}

/** The SDK finds such an endpoint itself, but does not switch to path-style requests for it. */
function configuresEndpoint({ sections, profile }: Settings): boolean {
  const { env } = process;
  const services = sections[`services.${profile["services"]}`];
  return Boolean(
    env["AWS_ENDPOINT_URL_S3"] ||
      env["AWS_ENDPOINT_URL"] ||
      services?.["s3.endpoint_url"] ||
      profile["endpoint_url"],
  );
}

/** The aws CLI prefers keys in the environment to those of AWS_PROFILE, but the SDK does not. */
function environmentCredentials(): Pick<S3ClientConfig, "credentials"> {
  const {
    AWS_ACCESS_KEY_ID: accessKeyId,
    AWS_SECRET_ACCESS_KEY: secretAccessKey,
    AWS_SESSION_TOKEN: sessionToken,
  } = process.env;
  if (!accessKeyId || !secretAccessKey) return {};
  return {
    credentials: { accessKeyId, secretAccessKey, ...(sessionToken ? { sessionToken } : {}) },
  };
}
