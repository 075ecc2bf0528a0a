// Prints an encoded message by field numbers, so that `-w protobuf` can be compared without
// descriptors.

type Field = readonly [number: number, wireType: number, value: bigint | Buffer];

/** Returns undefined when the bytes are not a message or not in canonical encoding. */
export function protobufLines(bytes: Buffer): string[] | undefined {
  const fields = decode(bytes);
  return fields === undefined ? undefined : show(fields, 0);
}

function show(fields: readonly Field[], depth: number): string[] {
  const indent = "  ".repeat(depth);
  return fields.flatMap(([number, wireType, value]) => {
    if (!(value instanceof Buffer)) return [`${indent}${number}: ${value}`];
    if (wireType !== 2) return [`${indent}${number}: fixed ${value.toString("hex")}`];
    const text = printable(value);
    // A string can parse as a message by accident, so printable bytes are shown as a string. The
    // exception is top-level field 1, which is the response header.
    const nested =
      value.length > 0 && (text === undefined || (depth === 0 && number === 1))
        ? decode(value)
        : undefined;
    if (nested !== undefined) {
      return [`${indent}${number} {`, ...show(nested, depth + 1), `${indent}}`];
    }
    const shown = text === undefined ? `hex ${value.toString("hex")}` : JSON.stringify(text);
    return [`${indent}${number}: ${shown}`];
  });
}

function printable(bytes: Buffer): string | undefined {
  const text = bytes.toString("utf8");
  if (!Buffer.from(text).equals(bytes)) return undefined;
  return /^[\p{L}\p{M}\p{N}\p{P}\p{S} \n\t]*$/u.test(text) ? text : undefined;
}

function decode(bytes: Buffer): Field[] | undefined {
  const fields: Field[] = [];
  let at = 0;
  const varint = (): bigint | undefined => {
    let value = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = bytes[at++];
      if (byte === undefined) return undefined;
      value |= BigInt(byte & 127) << shift;
      // Rejects a non-canonical varint, because it would not re-encode to the same bytes.
      if (byte < 128) return byte === 0 && shift > 0n ? undefined : value;
    }
    return undefined;
  };
  while (at < bytes.length) {
    const tag = varint();
    if (tag === undefined) return undefined;
    const number = Number(tag >> 3n);
    const wireType = Number(tag & 7n);
    if (number === 0 || number > 4000) return undefined;
    // Wire types 1 and 5 have a fixed length. For type 0, the varint is the value, not a length.
    const length = wireType === 1 ? 8n : wireType === 5 ? 4n : wireType > 2 ? undefined : varint();
    if (length === undefined) return undefined;
    if (wireType === 0) {
      fields.push([number, wireType, length]);
    } else {
      const end = at + Number(length);
      if (end > bytes.length) return undefined;
      fields.push([number, wireType, bytes.subarray(at, end)]);
      at = end;
    }
  }
  return fields;
}
