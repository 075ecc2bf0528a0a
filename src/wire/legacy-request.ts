// Recognizes the log entries that etcd 3.5 and earlier wrote for the v2 store. They hold a bare
// `Request` message instead of an InternalRaftRequest. Its protobuf fields are:
//
//   1  request ID
//   2  method, such as "PUT"
//   3  path, such as "/0/members/8e9e05c52164694d/attributes" or "/0/version"
//   4  value
//   5 and higher: options
//
// The v2 store is gone, so only the cluster's metadata is applied (state/legacy-metadata.ts).
// server/snapshots/v2-data.ts ensures that an application's v2 keys are not dropped silently.

import { ProtoError, Reader } from "./protobuf/reader.ts";

const METHOD_TAG = (2 << 3) | 2;
const PATH_TAG = (3 << 3) | 2;
const VALUE_TAG = (4 << 3) | 2;
const RECURSIVE_TAG = 12 << 3;

const METHODS = new Set(["PUT", "POST", "DELETE", "QGET", "SYNC"]);

export interface LegacyRequest {
  readonly method: string;
  readonly path: string;
  readonly value: string;
  readonly isRecursive: boolean;
}

/** Decodes a request for the v2 store. Returns undefined for any other bytes. */
export function decodeLegacyRequest(bytes: Uint8Array): LegacyRequest | undefined {
  const request = { method: "", path: "", value: "", isRecursive: false };
  try {
    const reader = new Reader(bytes, 0, bytes.length);
    // Unlike Reader.string, etcd accepts invalid UTF-8 here.
    const text = (): string => {
      const length = reader.length();
      reader.at += length;
      return Buffer.from(bytes.subarray(reader.at - length, reader.at)).toString();
    };
    while (reader.at < reader.end) {
      const tag = reader.tag();
      if (tag === METHOD_TAG) request.method = text();
      // In a v2 request, the method precedes the fields below. Skip them if no method has been
      // seen, because an InternalRaftRequest uses the same field numbers for v3 requests.
      else if (request.method === "") reader.skip(tag);
      else if (tag === PATH_TAG) request.path = text();
      else if (tag === VALUE_TAG) request.value = text();
      else if (tag === RECURSIVE_TAG) request.isRecursive = reader.bool();
      else reader.skip(tag);
    }
  } catch (error) {
    if (error instanceof ProtoError) return undefined;
    throw error;
  }
  return METHODS.has(request.method) ? request : undefined;
}

/** Reports whether an entry sets a member's attributes or the cluster version in the v2 store. */
export function isLegacyMetadata(bytes: Uint8Array): boolean {
  const request = decodeLegacyRequest(bytes);
  if (request?.method !== "PUT") return false;
  return request.path.endsWith(request.path.includes("/members/") ? "/attributes" : "/version");
}
