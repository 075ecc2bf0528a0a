// Stores backup files in an S3 bucket, using the AWS SDK and its default credential chain.

import { Readable } from "node:stream";
import {
  DeleteObjectCommand,
  GetObjectCommand,
  paginateListObjectsV2,
  S3Client,
} from "@aws-sdk/client-s3";
import { Upload } from "@aws-sdk/lib-storage";
import type { FileStore } from "./file-store.ts";
import type { S3Location } from "./location.ts";

const CONNECT_TIMEOUT_MS = 5000;
/** A request fails, and is retried, if its connection transfers no data within this timeout. */
const IDLE_TIMEOUT_MS = 20_000;
/**
 * The part size limits an upload's memory use. S3 allows 10,000 parts, so files can reach 80 GiB.
 */
const PART_BYTES = 8 << 20;
const CONCURRENT_PARTS = 2;
/** Servers other than Amazon's usually ignore the region, but request signing requires a region. */
const DEFAULT_REGION = "us-east-1";

export function s3Files({ bucket, prefix, endpoint, region }: S3Location): FileStore {
  const { env } = process;
  // Silence the SDK's warning that its future releases will not support this Node.js version. The
  // SDK is bundled with Quorate, so an operator cannot act on that warning.
  env["AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED"] = "true";
  const hasCustomEndpoint = Boolean(
    endpoint || env["AWS_ENDPOINT_URL_S3"] || env["AWS_ENDPOINT_URL"],
  );
  const signingRegion =
    region ?? (hasCustomEndpoint ? env["AWS_REGION"] || DEFAULT_REGION : undefined);
  const client = new S3Client({
    ...(endpoint === undefined ? {} : { endpoint }),
    ...(signingRegion === undefined ? {} : { region: signingRegion }),
    forcePathStyle: hasCustomEndpoint,
    followRegionRedirects: true,
    // Many S3-compatible servers reject the optional checksums. Uploads are protected without them,
    // because the request signature covers the payload.
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
    requestHandler: { connectionTimeout: CONNECT_TIMEOUT_MS, socketTimeout: IDLE_TIMEOUT_MS },
  });
  const object = (path: string) => ({ Bucket: bucket, Key: prefix + path });
  return {
    async list(directory, { after = "", limit = Infinity } = {}) {
      const listPrefix = directory === "" ? prefix : `${prefix}${directory}/`;
      const position = after === "" ? {} : { StartAfter: listPrefix + after };
      const request = { Bucket: bucket, Prefix: listPrefix, Delimiter: "/", ...position };
      const names: string[] = [];
      for await (const page of paginateListObjectsV2({ client }, request)) {
        for (const { Key } of page.Contents ?? []) names.push(Key!.slice(listPrefix.length));
        for (const { Prefix } of page.CommonPrefixes ?? []) {
          names.push(Prefix!.slice(listPrefix.length, -1));
        }
        if (names.length >= limit) break;
      }
      return names.sort().slice(0, limit);
    },

    async *read(path) {
      const { Body } = await client.send(new GetObjectCommand(object(path)));
      yield* Body as Readable;
    },

    async write(path, content) {
      const params = { ...object(path), Body: Readable.from(content, { objectMode: false }) };
      await new Upload({
        client,
        params,
        partSize: PART_BYTES,
        queueSize: CONCURRENT_PARTS,
      }).done();
    },

    async remove(path) {
      await client.send(new DeleteObjectCommand(object(path)));
    },
  };
}
