// The syntax of S3 locations. The endpoint and the region can be part of the URL, so that one
// string tells the server and the command-line tools where the backups are:
//
//   s3://BUCKET[/PREFIX][?endpoint=URL&region=REGION&sse=ALGORITHM&sse-kms-key-id=KEY]
//
// The last two are named after the options of `aws s3 cp`. AWS has no standard setting for them.

const SSE_ALGORITHMS = ["AES256", "aws:kms", "aws:kms:dsse"] as const;

export interface S3Location {
  readonly bucket: string;
  /** Empty, or ends with a slash. */
  readonly prefix: string;
  readonly endpoint: string | undefined;
  readonly region: string | undefined;
  /** The server-side encryption that uploads request. */
  readonly sse: (typeof SSE_ALGORITHMS)[number] | undefined;
  readonly sseKmsKeyId: string | undefined;
}

/** @throws Error if the URL is malformed */
export function parseS3Location(location: string): S3Location {
  const [, bucket, path = "", query] =
    /^s3:\/\/([\w.-]+)(?:\/([^?]*))?(?:\?(.*))?$/.exec(location) ?? [];
  const parameters = Object.fromEntries(new URLSearchParams(query));
  const { endpoint, region, sse: sseName, "sse-kms-key-id": sseKmsKeyId, ...others } = parameters;
  const isEndpointValid = endpoint === undefined || /^https?:\/\/[^@]+$/.test(endpoint);
  if (bucket === undefined || !isEndpointValid || Object.keys(others).length > 0) {
    throw invalid("expected s3://BUCKET/PREFIX[?endpoint=URL&region=REGION&sse=ALGORITHM]");
  }
  const sse = SSE_ALGORITHMS.find((name) => name === sseName);
  if (sse !== sseName) throw invalid(`sse must be one of ${SSE_ALGORITHMS.join(", ")}`);
  if (sseKmsKeyId !== undefined && !sse?.startsWith("aws:kms")) {
    throw invalid("sse-kms-key-id requires sse=aws:kms");
  }
  const prefix = path.split("/").flatMap((part) => (part === "" ? [] : `${part}/`));
  return { bucket, prefix: prefix.join(""), endpoint, region, sse, sseKmsKeyId };
}

/** The message omits the URL, because a malformed one may contain credentials. */
function invalid(reason: string): Error {
  return new Error(`invalid S3 location: ${reason}`);
}
