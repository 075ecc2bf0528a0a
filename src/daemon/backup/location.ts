// The syntax of S3 locations. The endpoint and the region are part of the URL, so that one string
// tells the server and the command-line tools where the backups are:
//
//   s3://BUCKET[/PREFIX][?endpoint=URL&region=REGION]

export interface S3Location {
  readonly bucket: string;
  /** Empty, or ends with a slash. */
  readonly prefix: string;
  readonly endpoint: string | undefined;
  readonly region: string | undefined;
}

/** @throws Error if the URL is malformed */
export function parseS3Location(location: string): S3Location {
  const [, bucket, path = "", query] =
    /^s3:\/\/([\w.-]+)(?:\/([^?]*))?(?:\?(.*))?$/.exec(location) ?? [];
  const { endpoint, region, ...others } = Object.fromEntries(new URLSearchParams(query));
  const isEndpointValid = endpoint === undefined || /^https?:\/\/[^@]+$/.test(endpoint);
  // The message omits the URL, because a malformed one may contain credentials.
  if (bucket === undefined || !isEndpointValid || Object.keys(others).length > 0) {
    throw new Error(
      "invalid S3 location: expected s3://BUCKET/PREFIX[?endpoint=URL&region=REGION]",
    );
  }
  const prefix = path.split("/").flatMap((part) => (part === "" ? [] : `${part}/`));
  return { bucket, prefix: prefix.join(""), endpoint, region };
}
