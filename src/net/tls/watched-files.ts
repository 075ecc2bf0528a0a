// Hot reloading for files that an operator may replace at runtime: certificates, CAs and CRLs.
// `WatchedFiles` caches a value that is built from such files, and rebuilds it on access if a
// file's inode, size or timestamps have changed.

import type { X509Certificate } from "node:crypto";
import { statSync } from "node:fs";
import type { SecureContext } from "node:tls";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { nodeTls } from "../lazy-node.ts";
import { PEM_CERTIFICATE_PATTERN } from "./certificate-checks.ts";
import { installChainVerifier } from "./chain-verifier.ts";
import { parseCertificates } from "./chains.ts";
import { type ContextOptions, contextOptions } from "./context.ts";
import type { TlsOptions } from "./options.ts";
import type { TrustStore } from "./trust-store.ts";

/** Running out of file descriptors says nothing about the files. */
const TRANSIENT_CODES: readonly (string | undefined)[] = ["EMFILE", "ENFILE"];

export class WatchedFiles<Value> {
  /** Why the files could not be used, as of the last call of `current`. */
  error: Error | undefined;
  readonly #files: readonly string[];
  readonly #read: () => Value;
  readonly #onError: (error: NodeJS.ErrnoException) => void;
  #value: Value;
  /** The files' metadata at the last load attempt, so that each error is reported only once. */
  #lastStamp: string | undefined;

  /** Loads the initial value with `read`, and propagates its error. */
  constructor(
    files: readonly string[],
    read: () => Value,
    onError: (error: NodeJS.ErrnoException) => void,
  ) {
    this.#files = files.filter((file) => file !== "");
    this.#read = read;
    this.#onError = onError;
    this.#lastStamp = this.#currentStamp();
    this.#value = read();
  }

  /** Returns the current value. If a changed file cannot be used, the previous value remains. */
  current(): Value {
    const stamp = this.#currentStamp();
    if (stamp === this.#lastStamp) return this.#value;
    this.#lastStamp = stamp;
    try {
      this.#value = this.#read();
      this.error = undefined;
    } catch (error) {
      // For example, only one file of a new key pair has been replaced so far.
      if (TRANSIENT_CODES.includes((error as NodeJS.ErrnoException).code)) this.invalidate();
      else this.error = error as Error;
      this.#onError(error as NodeJS.ErrnoException);
    }
    return this.#value;
  }

  /** Makes the next call of `current` read the files even if they have not changed. */
  invalidate(): void {
    this.#lastStamp = undefined;
  }

  #currentStamp(): string {
    return this.#files.map(fileStamp).join(" ");
  }
}

/** Returns a file's metadata as a string. Never throws, because it runs inside handshakes. */
function fileStamp(file: string): string {
  try {
    const { ino, size, mtimeMs, ctimeMs } = statSync(file);
    return `${ino}:${size}:${mtimeMs}:${ctimeMs}`;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code ?? "-";
  }
}

// A TLS context that is rebuilt when its certificate, key or CA files change.
//
// OpenSSL takes 100 ms to parse the system's 150 CAs, and each context needs its own copy. A port
// without --trusted-ca-file uses those CAs. To avoid blocking the event loop, `ReloadingTlsContext`
// adds them to a new context one at a time, and returns the old context until the new one is
// complete.

/** The native part of a context, which Node's types do not describe. */
interface NativeContext {
  addCACert?(pem: string): void;
}

interface PartialContext {
  readonly context: SecureContext;
  /** CAs not yet added to the context. */
  readonly pendingCas: string[];
}

export class ReloadingTlsContext {
  readonly #clock: Clock;
  readonly #files: WatchedFiles<PartialContext>;
  #newest: PartialContext;
  #completeContext: SecureContext;
  #trust: TrustStore | undefined;
  /** The certificates in `#trust`, once `trustedCas` has parsed them. */
  #cas: readonly X509Certificate[] | undefined;
  /** When an intermediate CA in the newest context expires, as a Unix time. */
  #staleAfterMs = Number.POSITIVE_INFINITY;

  /**
   * If `verifiesRemote` is true, the remote side must present a certificate.
   * @throws Error if a file is missing, or does not contain a certificate or key
   */
  constructor(tls: TlsOptions, verifiesRemote: boolean, clock: Clock, log: Logger) {
    const { certFile, keyFile, trustedCaFile = "" } = tls;
    this.#clock = clock;
    this.#files = new WatchedFiles(
      [certFile, keyFile, trustedCaFile],
      () => {
        const previous = this.#trust;
        const options = contextOptions(tls, verifiesRemote, { nowMs: clock.wallMs(), previous });
        const partial = createPartialContext(tls, options);
        installChainVerifier(partial.context);
        this.#trust = options.trust;
        this.#cas = undefined;
        this.#staleAfterMs = options.trust?.staleAfterMs ?? Number.POSITIVE_INFINITY;
        return partial;
      },
      (error) => {
        const fields = { "cert-file": certFile, "key-file": keyFile, error };
        if (error.code === "ENOENT") log.warn("failed to find peer cert files", fields);
        else log.warn("failed to create peer certificate", fields);
      },
    );
    this.#newest = this.#files.current();
    // There is no old context to use in the meantime, so add all CAs synchronously.
    while (!addNextCa(this.#newest));
    this.#completeContext = this.#newest.context;
  }

  /** Returns the same context as before until a file changes or an intermediate CA expires. */
  current(): SecureContext {
    if (this.#clock.wallMs() > this.#staleAfterMs) {
      this.#staleAfterMs = Number.POSITIVE_INFINITY;
      this.#files.invalidate();
    }
    const newest = this.#files.current();
    if (newest !== this.#newest) {
      this.#newest = newest;
      this.#addPendingCas(newest);
    }
    return this.#completeContext;
  }

  /** Returns the CAs of the newest context. @throws Error if one of them is malformed */
  trustedCas(): readonly X509Certificate[] {
    this.#cas ??= this.#trust === undefined ? [] : parseCertificates(this.#trust.pem);
    return this.#cas;
  }

  #addPendingCas(partial: PartialContext): void {
    // The files have changed again, and a newer context is being built.
    if (partial !== this.#newest) return;
    if (partial.pendingCas.length === 0) this.#completeContext = partial.context;
    else {
      addNextCa(partial);
      this.#clock.jobs.internal.enqueue(() => this.#addPendingCas(partial));
    }
  }
}

function createPartialContext(tls: TlsOptions, options: ContextOptions): PartialContext {
  const hasCaFile = (tls.trustedCaFile ?? "") !== "";
  const [first, ...pendingCas] = hasCaFile
    ? []
    : (options.ca?.toString("latin1").match(PEM_CERTIFICATE_PATTERN) ?? []);
  if (first === undefined) return { context: nodeTls().createSecureContext(options), pendingCas };
  const context = nodeTls().createSecureContext({ ...options, ca: first });
  if (nativeContext(context).addCACert !== undefined) return { context, pendingCas };
  // This runtime cannot add CAs one at a time, so load them all now.
  return { context: nodeTls().createSecureContext(options), pendingCas: [] };
}

/** Adds one CA. Returns true once all have been added. */
function addNextCa({ context, pendingCas }: PartialContext): boolean {
  const next = pendingCas.pop();
  if (next !== undefined) nativeContext(context).addCACert!(next);
  return pendingCas.length === 0;
}

function nativeContext(context: SecureContext): NativeContext {
  return context.context as NativeContext;
}
