// Reads the secrets that flags name: root's password, the auto-join secret and the JWT keys.

import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { FileError } from "../../base/file-error.ts";
import type { Logger } from "../../base/log.ts";
import { shellWord } from "../../base/printable.ts";
import { ParseError, parseDuration } from "../../cli/go-text.ts";
import type { EtcdConfig } from "../../config/flags.ts";
import { urlTexts } from "../../config/urls.ts";
import { isJwtMethod, JwtTokens } from "../../server/auth/jwt.ts";
import { passwordFromText } from "../../server/auth/passwords.ts";
import type { AuthOptions, AutoJoinOptions, JwtOptions } from "../../server/options.ts";

/** Returns the content of --root-password-file without final newlines. @throws ParseError */
export async function readRootPassword({
  rootPasswordFile,
}: EtcdConfig): Promise<string | undefined> {
  if (rootPasswordFile === "") return undefined;
  const { fileText } = await import("../../cli/file-text.ts");
  try {
    const password = passwordFromText(fileText(readKeyFile(rootPasswordFile)!));
    if (password instanceof Error) throw password;
    return password;
  } catch (error) {
    throw new ParseError(`--root-password-file: ${(error as Error).message}`);
  }
}

/**
 * Minimum length of the auto-join secret. An attacker who captures a request signed with a shorter
 * secret could find that secret by brute force.
 */
const MIN_SECRET_LENGTH = 16;

/** @throws ParseError */
export function readAutoJoin(config: EtcdConfig): AutoJoinOptions | undefined {
  if (!config.autoJoin) return undefined;
  const peerUrls = urlTexts(config.advertisePeerUrls);
  return { secret: readJoinSecret(config), peerUrls, initCommand: initCommandOf(config) };
}

/** Returns a command that works in any directory, and without the member's environment. */
function initCommandOf({ initialCluster, autoJoinSecretFile, peerTls }: EtcdConfig): string {
  const files = Object.entries({
    "auto-join-secret-file": autoJoinSecretFile,
    "peer-cert-file": peerTls.certFile,
    "peer-key-file": peerTls.keyFile,
    "peer-client-cert-file": peerTls.clientCertFile,
    "peer-client-key-file": peerTls.clientKeyFile,
    "peer-trusted-ca-file": peerTls.trustedCaFile,
  }).filter(([, path]) => path !== "");
  return [
    `etcd init --initial-cluster=${shellWord(initialCluster)}`,
    ...files.map(([name, path]) => `--${name}=${shellWord(resolve(path))}`),
    ...(peerTls.autoTls ? ["--peer-auto-tls"] : []),
  ].join(" ");
}

/** Returns the content of --auto-join-secret-file, if that is set. @throws ParseError */
export function readJoinSecret({ autoJoinSecretFile }: EtcdConfig): string | undefined {
  if (autoJoinSecretFile === "") return undefined;
  try {
    // Not decoded as text, because the secret may be random bytes.
    const secret = Buffer.from(readKeyFile(autoJoinSecretFile)!).toString("latin1").trim();
    if (secret.length >= MIN_SECRET_LENGTH) return secret;
    throw new Error(`the secret must have at least ${MIN_SECRET_LENGTH} bytes`);
  } catch (error) {
    throw new ParseError(`--auto-join-secret-file: ${(error as Error).message}`);
  }
}

// Parses --auth-token: a token type and its options, as in "jwt,pub-key=k.pem,sign-method=RS256".

const DEFAULT_JWT_TTL = "5m";
const NS_PER_MS = 1e6;
const JWT_OPTION_NAMES = ["sign-method", "pub-key", "priv-key", "ttl"];

const invalidOptions = "auth: invalid auth options";

/**
 * Parses the flag and reads the key files that it names.
 *
 * @throws ParseError with etcd's error message
 */
export function parseAuthToken(text: string, log: Logger): AuthOptions["tokens"] {
  const [kind, ...rest] = text.split(",");
  const pairs = rest.map((option) => option.split("="));
  const options = new Map(pairs.map(([name = "", value = ""]) => [name, value]));
  if (pairs.some((pair) => pair.length !== 2) || options.size !== pairs.length) {
    throw new ParseError(invalidOptions);
  }
  if (kind === "simple") return "simple";
  if (kind === "") return "none";
  if (kind !== "jwt") throw new ParseError(invalidOptions);
  const unknown = [...options.keys()].filter((name) => !JWT_OPTION_NAMES.includes(name));
  if (unknown.length > 0) log.warn("unknown JWT options", { keys: unknown });
  const jwt = readJwtOptions(options, log);
  try {
    // Constructed only to validate the keys before the member starts.
    new JwtTokens(jwt);
  } catch (error) {
    throw new ParseError((error as Error).message);
  }
  return jwt;
}

/** @throws ParseError */
function readJwtOptions(options: ReadonlyMap<string, string>, log: Logger): JwtOptions {
  try {
    const method = options.get("sign-method") ?? "";
    if (!isJwtMethod(method)) throw new ParseError("auth: invalid auth signature method");
    return {
      method,
      publicKey: readKeyFile(options.get("pub-key")),
      privateKey: readKeyFile(options.get("priv-key")),
      ttlMs: parseDuration(options.get("ttl") || DEFAULT_JWT_TTL) / NS_PER_MS,
    };
  } catch (error) {
    log.error("problem loading JWT options", { error: (error as Error).message });
    throw new ParseError(invalidOptions);
  }
}

/** @throws FileError */
function readKeyFile(path: string | undefined): Uint8Array | undefined {
  if (path === undefined || path === "") return undefined;
  try {
    return readFileSync(path);
  } catch (error) {
    throw new FileError("open", path, error);
  }
}
