import { json, protobuf } from "./messages.ts";
import { hpack, http1, http2 } from "./network.ts";
import { bbolt, wal } from "./storage.ts";
import type { FuzzTarget } from "./target.ts";

export const TARGETS: Readonly<Record<string, FuzzTarget>> = {
  http2,
  hpack,
  http1,
  json,
  protobuf,
  wal,
  bbolt,
};
