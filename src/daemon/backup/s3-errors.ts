// Rewrites the AWS SDK's errors for an operator. The SDK's own messages name neither the request
// nor the HTTP status, and for a proxy's error page they describe a failure of the XML parser.
//
//   PutObject s3://backups/prod/a.db failed: HTTP 403 Forbidden: AccessDenied: Access Denied

import { STATUS_CODES } from "node:http";
import type { S3Client, S3ServiceException } from "@aws-sdk/client-s3";
import type { SourceError } from "../../additions/backup/archive-catalog.ts";
import { printable } from "../../base/printable.ts";
import { LimitError } from "./s3-limits.ts";

/** OpenSSL's codes for a certificate chain that does not end at a trusted CA. */
const UNTRUSTED_CA = /^UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)|SELF_SIGNED_CERT/;
/** @fixed HTTP status codes: the client errors that say nothing about the request. */
const RETRYABLE_STATUSES = [408, 429];
/** @fixed A server's message goes into logs, the event log and health reports. */
const MAX_REASON_LENGTH = 500;

/** The fields with which a request names its object, or the objects that it lists. */
interface Target {
  readonly Bucket?: string | undefined;
  readonly Key?: string | undefined;
  readonly Prefix?: string | undefined;
}

export class S3Error extends Error implements SourceError {
  readonly isTransient: boolean;
  /** True if the server has sent an HTTP status. */
  readonly hasResponse: boolean;

  /** `cause` is the error of a request, or describes what is wrong with a response. */
  constructor(operation: string, target: Target, cause: Error | string) {
    const url = `s3://${target.Bucket}/${target.Key ?? target.Prefix ?? ""}`;
    const reason = typeof cause === "string" ? cause : reasonOf(cause);
    super(`${operation} ${printable(url)} failed: ${reason}`, { cause });
    this.isTransient = typeof cause !== "string" && !isRejection(cause);
    this.hasResponse = typeof cause === "string" || httpStatusOf(cause) !== undefined;
  }
}

/** Makes every request of `client` fail with an S3Error, once the SDK has given up retrying it. */
export function describeErrors(client: S3Client): void {
  client.middlewareStack.add(
    (next, { commandName = "" }) =>
      (args) =>
        next(args).catch((error: Error) => {
          throw new S3Error(commandName.replace(/Command$/, ""), args.input as Target, error);
        }),
    { step: "initialize", priority: "high" },
  );
}

function httpStatusOf(error: Error): number | undefined {
  return (error as Partial<S3ServiceException>).$metadata?.httpStatusCode;
}

/** A successful status with an error means that the body was cut off or is not from the store. */
function isRejection(error: Error): boolean {
  const status = httpStatusOf(error) ?? 0;
  if (RETRYABLE_STATUSES.includes(status) || error.name === "RequestTimeout") return false;
  return status >= 300 && status < 500;
}

/** Describes an error of the SDK in one line that is safe to print, whatever the server sent. */
function reasonOf(error: Error): string {
  // The XML parser can produce unpaired surrogates, which our output writes as raw bytes.
  return printable(Buffer.from(rawReasonOf(error).slice(0, MAX_REASON_LENGTH)).toString());
}

function rawReasonOf(error: NodeJS.ErrnoException): string {
  const status = httpStatusOf(error);
  if (status === undefined) return connectionReasonOf(error);
  const statusText = `HTTP ${status} ${STATUS_CODES[status] ?? ""}`.trim();
  // The SDK copies the elements of an S3 error document into the error.
  if ("Code" in error) return `${statusText}: ${error.Code}: ${error.message}`;
  // The SDK appends advice for programmers to the error of a body that it could not read.
  if (error instanceof LimitError || error.code === "ECONNRESET") {
    return `${statusText}: ${error.message.split("\n")[0]}`;
  }
  return `${statusText}: the response is not in S3's format; check the endpoint and any proxy`;
}

/** Some hosts export AWS_CA_BUNDLE globally, which makes a correct `ca_bundle` seem to be wrong. */
function caAdvice(): string {
  const bundle = process.env["AWS_CA_BUNDLE"];
  return bundle
    ? `the server's CA is not in AWS_CA_BUNDLE (${bundle}), which overrides ca_bundle`
    : "set AWS_CA_BUNDLE or ca_bundle to the certificate of the server's CA";
}

function connectionReasonOf({ message, code = "" }: NodeJS.ErrnoException): string {
  // Node.js appends advice about its own command line.
  if (UNTRUSTED_CA.test(code)) return `${message.split(";")[0]}; ${caAdvice()}`;
  // When connecting to several addresses fails, Node's error has a code but no message.
  return message.replace(/^@smithy\S+ - /, "") || code;
}
