// Converts values to bytes and back. Each store has one codec.

import { decodeUtf8, bytes as utf8Bytes } from "../../../src/client/index.ts";
import { describeType } from "./options.ts";

/** `Value` is the type that reads return, `Input` the type that writes accept. */
export interface Codec<Value, Input = Value> {
  /** May return a string, which is stored as UTF-8. */
  encode(value: Input): string | Uint8Array;
  /** Throws if the bytes are not a valid value. The store wraps the error and adds the key. */
  decode(bytes: Uint8Array): Value;
}

/** Decodes UTF-8. @throws Error if the bytes are not valid UTF-8 */
export function decodeText(bytes: Uint8Array): string {
  return decodeUtf8(bytes, 0, bytes.length);
}

/** Codec for strings. Writes also accept bytes. Reads fail on values that are not valid UTF-8. */
export const utf8: Codec<string, string | Uint8Array> = {
  encode: (value) => value,
  decode: (bytes) => decodeText(bytes),
};

/** Codec for raw bytes. Writes also accept strings. */
export const binary: Codec<Uint8Array, string | Uint8Array> = {
  encode: (value) => value,
  // Copy, because the received bytes share memory with the rest of the response.
  decode: (bytes) => new Uint8Array(bytes),
};

/** Codec for keys-only reads. */
export const keysOnlyCodec: Codec<undefined, never> = { encode: () => "", decode: () => undefined };

/**
 * A zod, valibot or arktype schema, or any other implementation of Standard Schema
 * (https://standardschema.dev).
 */
export interface Schema<Value, Input> {
  /** The properties that Standard Schema requires. */
  readonly "~standard": {
    readonly version: 1;
    readonly vendor: string;
    readonly validate: (value: unknown) => SchemaResult<Value> | Promise<SchemaResult<Value>>;
    readonly types?: { readonly input: Input; readonly output: Value } | undefined;
  };
}

/** A validation error reported by a schema. */
export interface SchemaIssue {
  /** A human-readable description. */
  readonly message: string;
  /** The path to the invalid property. */
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The result of validation: either the parsed value or a list of issues. */
export type SchemaResult<Value> =
  | { readonly value: Value; readonly issues?: undefined }
  | { readonly issues: readonly SchemaIssue[] };

/**
 * Creates a codec for JSON documents.
 *
 * If the argument is a schema, it validates both reads and writes, and its input and output types
 * may differ (for example, a `Date` that is stored as a string). If the argument is a function, it
 * validates only reads. Without an argument, values are cast to `Value` unchecked.
 *
 * @example
 * const User = z.object({ name: z.string(), since: z.coerce.date() });
 * const users = etcd.typed("users/", json(User));
 * const ports = etcd.typed("ports/", json<number>());
 */
export function json<Value, Input>(schema: Schema<Value, Input>): Codec<Value, Input>;
export function json<Value>(check?: (value: unknown) => Value): Codec<Value>;
export function json<Value, Input>(
  validator?: Schema<Value, Input> | ((value: unknown) => Value),
): Codec<Value, Input> {
  // Some schemas are also callable, so `typeof` cannot distinguish a schema from a function.
  const isSchema = validator !== undefined && "~standard" in validator;
  const read = isSchema ? (value: unknown) => validate(validator, value) : validator;
  return {
    encode(value) {
      const text = JSON.stringify(value);
      if (text === undefined) throw new TypeError("the value is not JSON-serializable");
      if (isSchema) validate(validator, JSON.parse(text));
      return text;
    },
    decode(bytes) {
      const value: unknown = JSON.parse(decodeText(bytes));
      return read === undefined ? (value as Value) : read(value);
    },
  };
}

function validate<Value>(schema: Schema<Value, unknown>, value: unknown): Value {
  const result = schema["~standard"].validate(value);
  if (result instanceof Promise) throw new TypeError("the schema must not be asynchronous");
  if (result.issues === undefined) return result.value;
  const messages = result.issues.map(({ message, path = [] }) => {
    const names = path.map((part) => String(typeof part === "object" ? part.key : part));
    return names.length === 0 ? message : `${names.join(".")}: ${message}`;
  });
  throw new TypeError(messages.join("; "));
}

/** Encodes a string as UTF-8 and returns bytes unchanged. @throws TypeError for other types */
export function toBytes(value: string | Uint8Array, what: string): Uint8Array {
  if (typeof value === "string") return utf8Bytes(value);
  if (value instanceof Uint8Array) return value;
  throw new TypeError(`${what} must be a string or a Uint8Array, not ${describeType(value)}`);
}
