// Rewrites the AWS SDK's errors for an operator. The SDK's own messages name neither the request
// nor the HTTP status, and for a proxy's error page they describe a failure of the XML parser.
//
//   PutObject s3://backups/prod/a.db failed: HTTP 403 Forbidden: AccessDenied: Access Denied

import { STATUS_CODES } from "node:http";
import type { S3Client, S3ServiceException } from "@aws-sdk/client-s3";

/** OpenSSL's codes for a certificate chain that does not end at a trusted CA. */
const UNTRUSTED_CA = /^UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)|SELF_SIGNED_CERT/;
/** @fixed An HTTP status code. */
const TOO_MANY_REQUESTS = 429;

/** The fields with which a request names its object, or the objects that it lists. */
interface Target {
  readonly Bucket?: string | undefined;
  readonly Key?: string | undefined;
  readonly Prefix?: string | undefined;
}

export class S3Error extends Error {
  /** True if the connection or the server has failed, so that a later attempt may succeed. */
  readonly isTransient: boolean;

  /** `cause` is the error of a request, or describes what is wrong with a response. */
  constructor(operation: string, target: Target, cause: Error | string) {
    const url = `s3://${target.Bucket}/${target.Key ?? target.Prefix ?? ""}`;
    const reason = typeof cause === "string" ? cause : reasonOf(cause);
    super(`${operation} ${url} failed: ${reason}`, { cause });
    this.isTransient = typeof cause !== "string" && !isRejection(httpStatusOf(cause));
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

function isRejection(status: number | undefined): boolean {
  return status !== undefined && status < 500 && status !== TOO_MANY_REQUESTS;
}

function reasonOf(error: NodeJS.ErrnoException): string {
  const status = httpStatusOf(error);
  if (status === undefined) return connectionReasonOf(error);
  const statusText = `HTTP ${status} ${STATUS_CODES[status] ?? ""}`.trim();
  // The SDK copies the elements of an S3 error document into the error.
  if ("Code" in error) return `${statusText}: ${error.Code}: ${error.message}`;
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
