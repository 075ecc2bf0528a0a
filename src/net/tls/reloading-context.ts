// A TLS context that is rebuilt when its files change, and when a CA becomes valid or expires.
//
// OpenSSL takes 100 ms to parse the system's 150 CAs, and each context needs its own copy. A port
// without --trusted-ca-file uses those CAs. To avoid blocking the event loop, `ReloadingTlsContext`
// adds them to a new context one at a time, and returns the old context until the new one is
// complete.

import type { X509Certificate } from "node:crypto";
import type { SecureContext } from "node:tls";
import { pushAll } from "../../base/lists.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { WatchedFiles } from "../watched-files.ts";
import { installChainVerifier } from "./chain-verifier.ts";
import {
  type ContextOptions,
  contextOptions,
  makeContext,
  parseCas,
  systemCaPaths,
} from "./context.ts";
import type { TlsOptions } from "./options.ts";
import { trustAt } from "./trust-store.ts";

/** What happens to the other side's certificate. */
type RemoteCertificate =
  | "verified"
  /** Any is accepted. OpenSSL still examines a server's chain, so the verifier must guard it. */
  | "ignored"
  | "not-requested";

interface ContextSettings {
  readonly remote: RemoteCertificate;
  readonly clock: Clock;
  readonly log: Logger;
}

interface PartialContext {
  readonly options: ContextOptions;
  readonly context: SecureContext;
  /** CAs not yet added to the context. */
  readonly pendingCas: (Buffer | string)[];
  /** CAs already added. */
  readonly cas: X509Certificate[];
}

export class ReloadingTlsContext {
  readonly #settings: ContextSettings;
  readonly #files: WatchedFiles<PartialContext>;
  /** The last result of `#files`. */
  #loaded: PartialContext;
  /** `#loaded`, or its successor for the present time. */
  #newest: PartialContext;
  #complete: PartialContext;

  /** @throws Error if a file is unusable, or if the chain verifier cannot be installed */
  constructor(tls: TlsOptions, settings: ContextSettings) {
    const { certFile, keyFile, trustedCaFile = "" } = tls;
    const { remote, clock, log } = settings;
    const verifiesRemote = remote === "verified";
    const caFiles = verifiesRemote && trustedCaFile === "" ? systemCaPaths() : [trustedCaFile];
    this.#settings = settings;
    this.#files = new WatchedFiles(
      [certFile, keyFile, ...caFiles],
      () => {
        const previous = (this.#newest as PartialContext | undefined)?.options.trust;
        const hints = { nowMs: clock.wallMs(), previous };
        return this.#create(contextOptions(tls, verifiesRemote, hints));
      },
      (error) => {
        const fields = { "cert-file": certFile, "key-file": keyFile, error };
        if (error.code === "ENOENT") log.warn("failed to find peer cert files", fields);
        else log.warn("failed to create peer certificate", fields);
      },
    );
    this.#loaded = this.#files.current();
    this.#newest = this.#loaded;
    // There is no old context to use in the meantime, so add all CAs synchronously.
    while (this.#newest.pendingCas.length > 0) addNextCa(this.#newest);
    this.#complete = this.#newest;
  }

  /** Returns the same context as before until a file or the validity of a CA changes. */
  current(): SecureContext {
    const loaded = this.#files.current();
    if (loaded !== this.#loaded) {
      this.#loaded = loaded;
      this.#switchTo(loaded);
    }
    this.#followClock();
    return this.#complete.context;
  }

  /** Returns the CAs of the context that `current` has returned. */
  trustedCas(): readonly X509Certificate[] {
    return this.#complete.cas;
  }

  /** Reads no file, because the files may be unusable at the moment. */
  #followClock(): void {
    const { options } = this.#newest;
    if (options.trust === undefined) return;
    const trust = trustAt(options.trust, this.#settings.clock.wallMs());
    if (trust !== options.trust)
      this.#switchTo(this.#create({ ...options, trust, ca: [trust.pem] }));
  }

  #create(options: ContextOptions): PartialContext {
    const context = makeContext({ ...options, ca: options.ca.slice(0, 1) });
    if (this.#settings.remote !== "not-requested") installChainVerifier(context);
    const cas = options.trust?.cas.slice() ?? parseCas(options.ca.slice(0, 1));
    return { options, context, cas, pendingCas: options.ca.slice(1) };
  }

  #switchTo(partial: PartialContext): void {
    this.#newest = partial;
    this.#addPendingCas(partial);
  }

  #addPendingCas(partial: PartialContext): void {
    // The files have changed again, and a newer context is being built.
    if (partial !== this.#newest) return;
    if (partial.pendingCas.length === 0) this.#complete = partial;
    else {
      addNextCa(partial);
      this.#settings.clock.jobs.internal.enqueue(() => this.#addPendingCas(partial));
    }
  }
}

function addNextCa({ context, cas, pendingCas }: PartialContext): void {
  const pem = pendingCas.pop()!;
  pushAll(cas, parseCas([pem]));
  // Node's types do not describe the native part of a context.
  (context.context as { addCACert(pem: Buffer | string): void }).addCACert(pem);
}
