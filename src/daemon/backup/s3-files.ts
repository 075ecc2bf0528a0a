// Stores backup files in an S3 bucket. Servers and the proxies in front of them deviate from
// Amazon's behavior, so this module checks the responses that a restore depends on:
//
// - A listing is complete, or it fails. A restore would take a partial one for an older archive.
// - A download is all of one version of an object, or it fails.

import { Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import {
  DeleteObjectCommand,
  GetObjectCommand,
  ListObjectsV2Command,
  type ListObjectsV2Request,
  type S3Client,
} from "@aws-sdk/client-s3";
import { Upload } from "@aws-sdk/lib-storage";
import type { FileStore } from "./file-store.ts";
import type { S3Location } from "./location.ts";
import { s3ClientProvider } from "./s3-client.ts";
import { S3Error } from "./s3-errors.ts";

/**
 * The part size limits an upload's memory use. S3 allows 10,000 parts, so files can reach 80 GiB.
 * @fixed S3 rejects parts below 5 MiB.
 */
const PART_BYTES = 8 << 20;
const CONCURRENT_PARTS = 2;
/** The most keys that S3 returns in one response. */
const MAX_PAGE_KEYS = 1000;
/**
 * The delays before the attempts to resume a download. They start over whenever data arrives, so a
 * download survives any number of interruptions that are shorter than their sum.
 */
const RESUME_DELAYS_MS = [0, 0, 500, 1000, 2000, 4000, 8000];

type ClientProvider = () => Promise<S3Client>;

interface S3Object {
  readonly Bucket: string;
  readonly Key: string;
}

export function s3Files(location: S3Location): FileStore {
  const { bucket, prefix, sse, sseKmsKeyId } = location;
  const client = s3ClientProvider(location);
  const object = (path: string): S3Object => ({ Bucket: bucket, Key: prefix + path });
  return {
    async list(directory, { after = "", limit = Infinity } = {}) {
      const listPrefix = directory === "" ? prefix : `${prefix}${directory}/`;
      const pages = listPages(await client(), {
        Bucket: bucket,
        Prefix: listPrefix,
        Delimiter: "/",
        StartAfter: after === "" ? undefined : listPrefix + after,
        MaxKeys: Math.min(limit, MAX_PAGE_KEYS),
      });
      const names = new Set<string>();
      for await (const keys of pages) {
        for (const key of keys) {
          const name = key.slice(listPrefix.length).replace(/\/$/, "");
          // This also skips the empty object that some tools create for a directory.
          if (name > after) names.add(name);
        }
        if (names.size >= limit) break;
      }
      return [...names].sort().slice(0, limit);
    },

    read: (path) => download(client, object(path)),

    async write(path, content) {
      await new Upload({
        client: await client(),
        params: {
          ...object(path),
          Body: Readable.from(content, { objectMode: false }),
          ServerSideEncryption: sse,
          SSEKMSKeyId: sseKmsKeyId,
        },
        partSize: PART_BYTES,
        queueSize: CONCURRENT_PARTS,
      }).done();
    },

    async remove(path) {
      await (await client()).send(new DeleteObjectCommand(object(path)));
    },
  };
}

/**
 * Yields the keys and common prefixes of each page, until the server states that there are no more.
 * The SDK's paginator is not used, because it stops at any page without a continuation token.
 */
async function* listPages(
  client: S3Client,
  request: ListObjectsV2Request,
): AsyncGenerator<string[]> {
  const failure = (reason: string): Error => new S3Error("ListObjectsV2", request, reason);
  const positions = new Set<string>();
  for (let position = {}; ; ) {
    const page = await client.send(new ListObjectsV2Command({ ...request, ...position }));
    const { Contents = [], CommonPrefixes = [], IsTruncated, NextContinuationToken: token } = page;
    // The SDK parses an empty body, or any other XML document, as a listing without keys.
    if (IsTruncated === undefined && !token) {
      const status = page.$metadata.httpStatusCode;
      throw failure(`HTTP ${status}, but the response is not a listing; check the endpoint`);
    }
    const keys = [
      ...Contents.map(({ Key }) => Key!),
      ...CommonPrefixes.map(({ Prefix }) => Prefix!),
    ];
    yield keys;
    if (!IsTruncated && !token) return;
    const next = token || keys.sort().at(-1);
    if (next === undefined || positions.has(next)) {
      throw failure("the listing is truncated, and the server does not return the rest");
    }
    positions.add(next);
    position = token ? { ContinuationToken: token } : { StartAfter: next };
  }
}

/** Yields an object's content. The SDK retries a request only until the headers have arrived. */
async function* download(client: ClientProvider, object: S3Object): AsyncGenerator<Uint8Array> {
  const response = await (await client()).send(new GetObjectCommand(object));
  const { ETag: etag, ContentLength: sizeBytes } = response;
  let chunks = endingWithError(response.Body as Readable);
  for (let offset = 0, attempt = 0; ; attempt++) {
    let interruption: Error | undefined;
    for await (const chunk of chunks) {
      if (chunk instanceof Error) interruption = chunk;
      else {
        offset += chunk.length;
        attempt = 0;
        yield chunk;
      }
    }
    // A server may respond to a Range request with only a part of the range.
    if (sizeBytes === undefined ? interruption === undefined : offset === sizeBytes) return;
    const error =
      interruption instanceof S3Error
        ? interruption
        : new S3Error("GetObject", object, new Error(`connection lost after ${offset} bytes`));
    // Without an ETag, the rest could come from another version of the object.
    if (!error.isTransient || etag === undefined || attempt === RESUME_DELAYS_MS.length)
      throw error;
    await sleep(RESUME_DELAYS_MS[attempt]);
    chunks = endingWithError(downloadRest(await client(), object, { etag, offset }));
  }
}

/**
 * Yields the content from `offset` on, provided that the object still has this ETag. A version ID
 * would identify the content too, but requesting one needs an additional permission.
 */
async function* downloadRest(
  client: S3Client,
  object: S3Object,
  { etag, offset }: { readonly etag: string; readonly offset: number },
): AsyncGenerator<Uint8Array> {
  const request = { ...object, IfMatch: etag, Range: `bytes=${offset}-` };
  const { Body, ETag, ContentRange } = await client.send(new GetObjectCommand(request));
  const body = Body as Readable;
  // A server may ignore either header.
  if (ETag !== etag || !ContentRange?.startsWith(`bytes ${offset}-`)) {
    body.destroy();
    const reason = ETag === etag ? "the server ignores Range" : "the object has changed";
    throw new S3Error("GetObject", object, `cannot resume the download: ${reason}`);
  }
  yield* body;
}

/**
 * Yields the error of `source` instead of throwing it. A `catch` block in `download` would also
 * catch the errors that its consumer throws into it, as a stream does when it is destroyed.
 */
async function* endingWithError(
  source: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array | Error> {
  try {
    yield* source;
  } catch (error) {
    yield error as Error;
  }
}
