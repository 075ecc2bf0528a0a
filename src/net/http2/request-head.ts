// Collects and validates a request's header list (RFC 9113, 8.2 and 8.3). A connection reuses one
// instance for all its requests, so callers must copy anything they retain.

import { HEADER_OVERHEAD_BYTES } from "../limits.ts";
import { HeaderKind, kindOf, PSEUDO_KIND_COUNT } from "./header-kind.ts";
import type { HeaderField } from "./headers.ts";
import type { FieldSink } from "./hpack-decoder.ts";

/**
 * `#seenKinds` has one bit per `HeaderKind`. This bit and all higher bits stand for regular fields,
 * which must come after all pseudo-headers.
 */
const FIRST_REGULAR_BIT = 1 << PSEUDO_KIND_COUNT;
const REQUIRED_BITS = (1 << HeaderKind.Method) | (1 << HeaderKind.Scheme) | (1 << HeaderKind.Path);
const CONNECT_BITS = (1 << HeaderKind.Method) | (1 << HeaderKind.Authority);
const PSEUDO_BITS = FIRST_REGULAR_BIT - 1;

export class RequestHead implements FieldSink {
  /**
   * The fields that are not pseudo-headers. Elements from `fieldCount` on are left over from
   * earlier requests.
   */
  readonly fields: HeaderField[] = [];
  fieldCount = 0;
  /** How many of `fields` are gRPC application metadata (`HeaderKind.Metadata`). */
  metadataCount = 0;
  /** The heap memory that a request uses if it retains all of these fields. */
  memoryBytes = 0;
  method: HeaderField | null = null;
  path: HeaderField | null = null;
  authority: HeaderField | null = null;
  contentType: HeaderField | null = null;
  contentLength: HeaderField | null = null;
  grpcTimeout: HeaderField | null = null;
  grpcEncoding: HeaderField | null = null;
  userAgent: HeaderField | null = null;
  /** Only browsers send it. It is also metadata. */
  origin: HeaderField | null = null;
  /** Set by the connection: the header list exceeded the size limit, so some fields are missing. */
  isTooLarge = false;
  /** Set by the connection: the HEADERS frame had END_STREAM. */
  endsStream = false;
  #seenKinds = 0;
  #isMalformed = false;

  reset(): void {
    this.fieldCount = 0;
    this.metadataCount = 0;
    this.memoryBytes = 0;
    this.method = null;
    this.path = null;
    this.authority = null;
    this.contentType = null;
    this.contentLength = null;
    this.grpcTimeout = null;
    this.grpcEncoding = null;
    this.userAgent = null;
    this.origin = null;
    this.isTooLarge = false;
    this.endsStream = false;
    this.#seenKinds = 0;
    this.#isMalformed = false;
  }

  /** Drops all references to fields. `reset` skips this for speed and leaves stale entries. */
  dropFields(): void {
    this.reset();
    this.fields.length = 0;
  }

  onField(field: HeaderField): void {
    this.memoryBytes += field.name.length + field.value.length + HEADER_OVERHEAD_BYTES;
    const kind = kindOf(field);
    const bit = 1 << kind;
    if (kind < PSEUDO_KIND_COUNT) {
      // A pseudo-header must not be repeated or come after a regular field.
      if ((this.#seenKinds & bit) !== 0 || this.#seenKinds >= FIRST_REGULAR_BIT)
        this.#isMalformed = true;
      this.#seenKinds |= bit;
      if (kind === HeaderKind.Path) this.path = field;
      else if (kind === HeaderKind.Method) this.method = field;
      else if (kind === HeaderKind.Authority) this.authority = field;
      return;
    }
    this.#seenKinds |= bit;
    this.fields[this.fieldCount++] = field;
    switch (kind) {
      case HeaderKind.Metadata:
        this.metadataCount++;
        if (field.name === "origin") this.origin = field;
        break;
      case HeaderKind.ContentType:
        this.contentType = field;
        break;
      case HeaderKind.ContentLength:
        this.contentLength = field;
        break;
      case HeaderKind.GrpcTimeout:
        this.grpcTimeout = field;
        break;
      case HeaderKind.GrpcEncoding:
        this.grpcEncoding = field;
        break;
      case HeaderKind.UserAgent:
        this.userAgent = field;
        break;
      case HeaderKind.Transport:
        break;
      default:
        this.#isMalformed = true;
    }
  }

  isWellFormedRequest(): boolean {
    if (this.#isMalformed) return false;
    const pseudo = this.#seenKinds & PSEUDO_BITS;
    if (this.method?.value === "CONNECT") return pseudo === CONNECT_BITS;
    return (pseudo & REQUIRED_BITS) === REQUIRED_BITS && this.path?.value !== "";
  }

  areWellFormedTrailers(): boolean {
    return !this.#isMalformed && (this.#seenKinds & PSEUDO_BITS) === 0;
  }
}
