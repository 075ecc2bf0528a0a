// Classifies and validates request header fields.

/** Values below `PSEUDO_KIND_COUNT` are request pseudo-headers. */
export const HeaderKind = {
  Method: 0,
  Scheme: 1,
  Path: 2,
  Authority: 3,
  ContentType: 4,
  ContentLength: 5,
  GrpcTimeout: 6,
  GrpcEncoding: 7,
  /** A transport-level field that is not exposed as gRPC metadata. */
  Transport: 8,
  /** Application metadata. */
  Metadata: 9,
  Status: 10,
  /** A forbidden field, such as an uppercase name, "connection" or an unknown pseudo-header. */
  Malformed: 11,
  UserAgent: 12,
} as const;

export type HeaderKind = (typeof HeaderKind)[keyof typeof HeaderKind];

/** @fixed RFC 9113 defines the pseudo-headers. */
export const PSEUDO_KIND_COUNT = 4;

const kinds = new Map<string, HeaderKind>([
  [":method", HeaderKind.Method],
  [":scheme", HeaderKind.Scheme],
  [":path", HeaderKind.Path],
  [":authority", HeaderKind.Authority],
  [":status", HeaderKind.Status],
  ["content-type", HeaderKind.ContentType],
  ["content-length", HeaderKind.ContentLength],
  ["grpc-timeout", HeaderKind.GrpcTimeout],
  ["grpc-encoding", HeaderKind.GrpcEncoding],
  ["grpc-accept-encoding", HeaderKind.Transport],
  ["accept-encoding", HeaderKind.Transport],
  ["user-agent", HeaderKind.UserAgent],
  ["te", HeaderKind.Transport],
  ["connection", HeaderKind.Malformed],
  ["keep-alive", HeaderKind.Malformed],
  ["proxy-connection", HeaderKind.Malformed],
  ["transfer-encoding", HeaderKind.Malformed],
  ["upgrade", HeaderKind.Malformed],
]);

/** A header field that caches its kind. */
interface Field {
  readonly name: string;
  readonly value: string;
  /** -1 until `kindOf` has classified the field. */
  kind: HeaderKind | -1;
}

/** Lowercase token characters (RFC 9113, 8.2.1). Pseudo-headers are matched by the map above. */
const legalName = /^[!#$%&'*+\-.^_`|~0-9a-z]+$/;

/** As in Go, leading and trailing whitespace is accepted, although RFC 9113 forbids it. */
const illegalValue = /[\0\r\n]/;

/** Returns the kind of a field, which is derived from name and value only once. */
export function kindOf(field: Field): HeaderKind {
  const { kind } = field;
  if (kind !== -1) return kind;
  field.kind = derivedKind(field.name, field.value);
  return field.kind;
}

function derivedKind(name: string, value: string): HeaderKind {
  const kind = kinds.get(name);
  if (kind === undefined && !legalName.test(name)) return HeaderKind.Malformed;
  if (illegalValue.test(value)) return HeaderKind.Malformed;
  if (name === "te" && value !== "trailers") return HeaderKind.Malformed;
  return kind ?? HeaderKind.Metadata;
}
