// Up to 3.5, etcd publishes a member's attributes and the cluster version as writes to its v2
// store. These are the only v2 requests that Quorate applies.

import type { LegacyRequest } from "../wire/legacy-request.ts";
import { decodeMemberValue, isVersion, type Members } from "./members.ts";

const ATTRIBUTES_PATH = /^\/0\/members\/([0-9a-f]+)\/attributes$/;
const VERSION_PATH = "/0/version";

/** Ignores all other requests, and malformed values. */
export function applyLegacyMetadata(
  members: Members,
  { method, path, value }: LegacyRequest,
): void {
  if (method !== "PUT") return;
  if (path === VERSION_PATH && isVersion(value) && !members.isVersionTooNew(value)) {
    members.setClusterVersion(value);
  }
  const id = ATTRIBUTES_PATH.exec(path)?.[1];
  if (id === undefined) return;
  try {
    const { name, clientUrls } = decodeMemberValue(JSON.parse(value));
    members.setAttributes(BigInt(`0x${id}`), name, clientUrls);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
  }
}
