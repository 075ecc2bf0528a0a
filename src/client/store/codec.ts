// Converts values to bytes and back. Each store has one codec.

import { decodeUtf8 } from "../../wire/protobuf/reader.ts";
import { describe } from "./options.ts";

/** `Value` is the type that reads return, `Input` the type that writes accept. */
export interface Codec<Value, Input = Value> {
  /** May return a string, which is stored as UTF-8. */
  encode(value: Input): string | Uint8Array;
  /** Throws if the bytes are not a valid value; the store's error then names the key. */
  decode(bytes: Uint8Array): Value;
}

const encoder = new TextEncoder();

/** Returns the text of UTF-8 bytes. @throws Error for other bytes */
export function decodeText(bytes: Uint8Array): string {
  return decodeUtf8(bytes, 0, bytes.length);
}

/** Strings. Writes also accept bytes; reads fail on values that are not UTF-8. */
export const utf8: Codec<string, string | Uint8Array> = {
  encode: (value) => value,
  decode: (bytes) => decodeText(bytes),
};

/** Raw bytes. Writes also accept strings. */
export const binary: Codec<Uint8Array, string | Uint8Array> = {
  encode: (value) => value,
  // Copy, because the received bytes share memory with the rest of the response.
  decode: (bytes) => new Uint8Array(bytes),
};

/** For lists of keys without their values. */
export const nothing: Codec<undefined, never> = { encode: () => "", decode: () => undefined };

/**
 * A schema of zod, valibot, arktype or any other library that follows the Standard Schema
 * (standardschema.dev).
 */
export interface Schema<Value, Input> {
  /** The properties that the standard asks for. */
  readonly "~standard": {
    readonly version: 1;
    readonly vendor: string;
    readonly validate: (value: unknown) => SchemaResult<Value> | Promise<SchemaResult<Value>>;
    readonly types?: { readonly input: Input; readonly output: Value } | undefined;
  };
}

/** What a schema finds wrong with a value. */
export interface SchemaIssue {
  /** The reason in words. */
  readonly message: string;
  /** Where in the value. */
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** A valid value, or what is wrong. */
export type SchemaResult<Value> =
  | { readonly value: Value; readonly issues?: undefined }
  | { readonly issues: readonly SchemaIssue[] };

/**
 * JSON documents. A schema validates what is read and what is written; the two types may differ, as
 * for a date that is text in the store. With a function, only reads are validated; with neither,
 * TypeScript believes in `Value`.
 *
 * @example
 * const User = z.object({ name: z.string(), since: z.coerce.date() });
 * const users = etcd.typed("users/", json(User));
 * const ports = etcd.typed("ports/", json<number>());
 */
export function json<Value, Input>(schema: Schema<Value, Input>): Codec<Value, Input>;
export function json<Value>(check?: (value: unknown) => Value): Codec<Value>;
export function json<Value, Input>(
  given?: Schema<Value, Input> | ((value: unknown) => Value),
): Codec<Value, Input> {
  // A schema may be a function, too.
  const isSchema = given !== undefined && "~standard" in given;
  const read = isSchema ? (value: unknown) => validate(given, value) : given;
  return {
    encode(value) {
      const text = JSON.stringify(value);
      if (text === undefined) throw new TypeError("the value has no JSON form");
      if (isSchema) validate(given, JSON.parse(text));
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
  const texts = result.issues.map(({ message, path = [] }) => {
    const names = path.map((part) => String(typeof part === "object" ? part.key : part));
    return names.length === 0 ? message : `${names.join(".")}: ${message}`;
  });
  throw new TypeError(texts.join("; "));
}

/**
 * Returns the UTF-8 bytes of a string; returns bytes unchanged. @throws TypeError for other types
 */
export function toBytes(value: string | Uint8Array, what: string): Uint8Array {
  if (typeof value === "string") return encoder.encode(value);
  if (value instanceof Uint8Array) return value;
  throw new TypeError(`${what} must be a string or a Uint8Array, not ${describe(value)}`);
}
