// Makes OpenSSL give up on a chain as soon as it cannot lead to a trusted CA, as Go does.
//
// Node tells OpenSSL to continue after every error, so that JavaScript can decide afterward.
// OpenSSL then checks the signatures and name constraints of a chain that anyone can make up, which
// takes up to four seconds. Node also keeps that chain in memory until the handshake ends, and
// Node.js 20 crashes when it converts some certificates to objects.
//
// Node has no option for this, so we replace its callback through the FFI. A server then ends the
// handshake with an alert. A client completes the handshake, and finds the error afterward.

import type { SecureContext } from "node:tls";
import { inspect } from "node:util";
import { libcFunction, nativeCallback } from "../../io/libc.ts";

/**
 * The errors that end a verification, by their numbers in OpenSSL's x509_vfy.h. After any other
 * error, such as an expiry, it continues, so that the rejection can name the client and the cause.
 * OpenSSL checks signatures from the trusted CA downward, and name constraints after them.
 */
const UNTRUSTED_ERRORS: ReadonlySet<number> = new Set([
  2, // UNABLE_TO_GET_ISSUER_CERT
  6, // UNABLE_TO_DECODE_ISSUER_PUBLIC_KEY
  7, // CERT_SIGNATURE_FAILURE
  18, // DEPTH_ZERO_SELF_SIGNED_CERT
  19, // SELF_SIGNED_CERT_IN_CHAIN
  20, // UNABLE_TO_GET_ISSUER_CERT_LOCALLY
  21, // UNABLE_TO_VERIFY_LEAF_SIGNATURE
  22, // CERT_CHAIN_TOO_LONG
  27, // CERT_UNTRUSTED
  28, // CERT_REJECTED
  79, // INVALID_CA
]);

/** Installs our callback in an SSL_CTX. Null if the FFI or OpenSSL's functions are missing. */
let install: ((sslContext: bigint) => void) | null | undefined;

/** Changes how `context` verifies the other side. Does nothing if the FFI is not available. */
export function stopAtUntrustedChains(context: SecureContext): void {
  // Node exposes the SSL_CTX for native addons. Only `inspect` reveals its address to JavaScript.
  const { _external } = context.context as { readonly _external?: object };
  const address = /^\[External: ([0-9a-f]+)\]$/.exec(inspect(_external, { colors: false }))?.[1];
  if (install === undefined) install = bindOpenSsl();
  if (address !== undefined) install?.(BigInt(`0x${address}`));
}

function bindOpenSsl(): NonNullable<typeof install> | null {
  const errorOf = libcFunction("int X509_STORE_CTX_get_error(uintptr_t)");
  const setStep = libcFunction("void X509_STORE_CTX_set_verify_cb(uintptr_t, void *)");
  const verify = libcFunction("int X509_verify_cert(uintptr_t)");
  const clearErrors = libcFunction("void ERR_clear_error()");
  const setVerifier = libcFunction(
    "void SSL_CTX_set_cert_verify_callback(uintptr_t, void *, void *)",
  );
  if (!errorOf || !setStep || !verify || !clearErrors || !setVerifier) return null;
  const step = nativeCallback(["int", "uintptr_t"], (isOk, verification) =>
    isOk === 0 && UNTRUSTED_ERRORS.has(errorOf(verification)) ? 0 : 1,
  );
  const verifier = nativeCallback(["uintptr_t", "uintptr_t"], (verification) => {
    setStep(verification, step);
    const result = verify(verification);
    // Node reports the oldest queued error, which would be a detail of a failed signature check.
    if (result <= 0) clearErrors();
    return result;
  });
  return (sslContext) => setVerifier(sslContext, verifier, null);
}
