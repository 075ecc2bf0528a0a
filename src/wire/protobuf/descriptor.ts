// Runtime message descriptors for reflective code: the JSON gateway, `etcdctl -w fields`, and the
// generic codec (message-codec.ts).
//
// Generated code describes a message's fields as one string, parsed on first use, because that
// gives faster startup and smaller bundles than one object per field:
//
//   TTL:1i ID:2I kvs:3m* request_put:2m@request
//
// Each field is written as `name:`, the field number and a type letter (see TYPES). An uppercase
// letter means bigint. The suffix `*` marks a repeated field, and `@request` marks a member of the
// oneof "request". Each enum or message field takes its type from the next element of the `types`
// argument of `describeMessage`.

export type ScalarType = "int64" | "uint64" | "int32" | "uint32" | "bool" | "string" | "bytes";

export interface EnumDescriptor {
  readonly name: string;
  readonly nameOf: ReadonlyMap<number, string>;
  readonly numberOf: ReadonlyMap<string, number>;
}

export interface FieldDescriptor {
  /** The name in the .proto file, which is also the name in JSON output. */
  readonly name: string;
  /** `name` in lowerCamelCase, which JSON input may use. */
  readonly jsonName: string;
  /** The name of the property in the TypeScript interface. */
  readonly property: string;
  readonly number: number;
  readonly type: ScalarType | "enum" | "message";
  readonly repeated: boolean;
  /** True if the property is a bigint. */
  readonly isBigInt: boolean;
  /** The oneof that this field belongs to. */
  readonly oneof: string | undefined;
  /** Set for type "message"; a function because messages may contain themselves. */
  readonly message: (() => MessageDescriptor) | undefined;
  /** Set for type "enum". */
  readonly enum: EnumDescriptor | undefined;
}

/** `Message` is the type that decoding returns. `Init` is the type that encoding accepts. */
export interface MessageDescriptor<Message = unknown, Init = unknown> {
  /** The full name with package, such as "etcdserverpb.RangeRequest". */
  readonly name: string;
  readonly syntax: "proto2" | "proto3";
  /** In encoding order: by number, but members of a oneof after all other fields. */
  readonly fields: readonly FieldDescriptor[];
  /** In the order of the .proto file. */
  readonly declaredFields: readonly FieldDescriptor[];
  /** Phantom fields: never set, they only carry the type parameters. */
  readonly message?: Message;
  readonly init?: Init;
}

const TYPES: Readonly<Record<string, FieldDescriptor["type"]>> = {
  i: "int64",
  u: "uint64",
  n: "int32",
  w: "uint32",
  t: "bool",
  s: "string",
  b: "bytes",
  e: "enum",
  m: "message",
};

export function describeEnum(
  name: string,
  values: Readonly<Record<string, number>>,
): EnumDescriptor {
  const nameOf = new Map<number, string>();
  const numberOf = new Map<string, number>();
  for (const [key, number] of Object.entries(values)) {
    nameOf.set(number, key);
    numberOf.set(key, number);
  }
  return { name, nameOf, numberOf };
}

type FieldType = EnumDescriptor | MessageDescriptor;

/** `types` lists the enum and message field types. It is lazy because messages can be recursive. */
export function describeMessage<Message, Init>(
  name: string,
  syntax: "proto2" | "proto3",
  fieldSpecs = "",
  types: () => readonly FieldType[] = () => [],
): MessageDescriptor<Message, Init> {
  let declared: readonly FieldDescriptor[] | undefined;
  let fields: readonly FieldDescriptor[] | undefined;
  return {
    name,
    syntax,
    get declaredFields() {
      declared ??= parseFields(fieldSpecs, types());
      return declared;
    },
    get fields() {
      fields ??= [...this.declaredFields].sort(compareFields);
      return fields;
    },
  };
}

/** Orders fields as Go's encoder writes them: by number, with the members of oneofs last. */
function compareFields(a: FieldDescriptor, b: FieldDescriptor): number {
  return Number(a.oneof !== undefined) - Number(b.oneof !== undefined) || a.number - b.number;
}

function parseFields(fieldSpecs: string, types: readonly FieldType[]): FieldDescriptor[] {
  let nextType = 0;
  return Array.from(fieldSpecs.matchAll(/(\w+):(\d+)(\w)(\*?)@?(\w*)/g), (match) => {
    const [, name = "", number, letter = "", star, oneof] = match;
    const type = TYPES[letter.toLowerCase()]!;
    const target = type === "enum" || type === "message" ? types[nextType++] : undefined;
    return {
      name,
      jsonName: jsonNameOf(name),
      property: propertyName(name),
      number: Number(number),
      type,
      repeated: star !== "",
      isBigInt: letter < "a", // uppercase
      oneof: oneof === "" ? undefined : oneof,
      message: type === "message" ? () => target as MessageDescriptor : undefined,
      enum: type === "enum" ? (target as EnumDescriptor) : undefined,
    };
  });
}

export function isLengthDelimited({ type }: FieldDescriptor): boolean {
  return type === "string" || type === "bytes" || type === "message";
}

/** `range_end` → `rangeEnd`, `ID` → `id`, `Term` → `term`, `peerURLs` stays. */
export function propertyName(name: string): string {
  if (/^[A-Z]+$/.test(name)) return name.toLowerCase();
  const joined = name.replace(/_(.?)/g, (_, letter: string) => letter.toUpperCase());
  return joined.charAt(0).toLowerCase() + joined.slice(1);
}

/** Applies protobuf's JSON name rule: drop each underscore and capitalize the next letter. */
function jsonNameOf(name: string): string {
  return name.replace(/_+(.?)/g, (_, letter: string) => letter.toUpperCase());
}
