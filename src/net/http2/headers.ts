import type { HeaderKind } from "./header-kind.ts";

// A header field with cached derived values. A field in the HPACK dynamic table is created once per
// connection and reused by every request, so decoding a fully indexed header block does no string
// processing.

/** The size that HPACK adds to each entry of a table (RFC 7541, 4.1). */
export const ENTRY_OVERHEAD_BYTES = 32;
/** The initial value of `HeaderField.parsed`. It is not -1, because -1 can be a parsed value. */
export const NOT_PARSED = -2;

export class HeaderField {
  readonly name: string;
  /** The raw bytes as latin1. Non-ASCII text is not decoded. */
  readonly value: string;
  readonly sizeBytes: number;
  /** The field's classification, or -1 until `kindOf` in header-kind.ts computes it. */
  kind: HeaderKind | -1 = -1;
  /**
   * The parsed form of the value, such as a route index, a timeout or a content length. It is
   * `NOT_PARSED` until the code that reads this field has parsed it.
   */
  parsed: number = NOT_PARSED;

  constructor(name: string, value: string) {
    this.name = name;
    this.value = value;
    this.sizeBytes = name.length + value.length + ENTRY_OVERHEAD_BYTES;
  }
}
