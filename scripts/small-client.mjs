// Build options that make `quorate-client/core` small. test/client/core.test.ts runs the result.

/**
 * Properties that get short names, which the bundlers of users cannot dare to give them. A name may
 * stand here only if the entry never exchanges it with Node or with its user, and never looks it up
 * by a string. A name that is missing here only costs bytes.
 */
const INTERNAL = [
  // Fields of messages. The entry has no raw API, so its users never see a message.
  `cancelReason cancelRequest canceled clusterId compactRevision countOnly createRequest created
  deleted events filters fragment header ignoreLease ignoreValue keysOnly kvs limit
  maxCreateRevision maxModRevision memberId minCreateRevision minModRevision modRevision more
  prevKv prevKvs progressNotify progressRequest raftTerm rangeEnd sortOrder sortTarget
  startRevision watchId`,
  // The reader of protobuf.
  `bigInt64 bigUint64 bool bytes depth enter enterDepth high int32 int64 leave low reset skip tag
  uint32 uint64 varint view`,
  // HTTP/2, gRPC and TLS.
  `abandon address append authority begin bytesMax cancel certificateEnd contentType context
  dnsNames endRenewed ensure exchange flags flush give grpcMessage grpcStatus hasEnded
  hasStreams head hold insertedCount ipAddresses isBacklogged isEnding isMovable isOpen isPaused
  keepaliveTimeMs keepaliveTimeoutMs kind lastError memo metadata onBroken onChange onClosed
  onData onDrain onField onFrame onGoaway onHead onReady onTaken open openCalls owedBytes pause
  peer pendingBytes ping queue receiveBytesMax renew scheme send sendBytesMax sentBytes setLimit
  setPeerLimit sink sizeBytes state status stream streamId take texts trace unary windowBytes
  writtenBytes`,
  // The engine and the stores.
  `after askedMs authenticate below caller calls checks checksMembers clock closed codec
  connection connections defaults deleteRange dialTimeoutMs effect endOfTurn endpoints fault
  faultMs finish isLast isReady isRefusal isRepeatable isTokenError judgedMs leases monotonicMs
  nextRevision onFailure onLeaseLost onState options patienceMs pick range refuse release
  renewedMs requestProgress requireLeader setEndpoints tolerate usefulMs uselessMs wallMs`,
].flatMap((names) => names.split(/\s+/));

export const INTERNAL_PROPERTIES = new RegExp(`^(?:${INTERNAL.join("|")})$`);

/**
 * Returns a module with its relative `import()`s made static. In one file nothing is left to load,
 * and esbuild would wrap each module that they reach in a function, with all of its exports.
 */
export function withStaticImports(text) {
  const imports = [];
  const body = text
    .replace(/const (\{[\w, ]+\}) = await import\(("\.[^"]+")\);/g, (_, names, path) => {
      imports.push(`import ${names} from ${path};`);
      // The function still returns to its caller here.
      return "await 0;";
    })
    .replace(/\bimport\(("\.[^"]+")\)/g, (_, path) => {
      const name = `imported${imports.length}`;
      imports.push(`import * as ${name} from ${path};`);
      return `Promise.resolve(${name})`;
    });
  return [...imports, body].join("\n");
}
