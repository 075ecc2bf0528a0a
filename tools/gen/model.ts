// Compiles proto/*.proto with buf and converts the descriptors to the model that the emitters use.
//
// Only the features that etcd's protocol needs are supported; other scalar types, maps and nested
// messages are rejected. A comment `// file: name.ts` selects the output file for the declarations
// that follow it.

import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import {
  createFileRegistry,
  type DescEnum,
  type DescField,
  type DescFile,
  type DescMessage,
  type DescMethod,
  fromBinary,
  ScalarType as ProtoScalar,
} from "@bufbuild/protobuf";
import { FileDescriptorSetSchema, MethodOptions_IdempotencyLevel } from "@bufbuild/protobuf/wkt";
import { propertyName, type ScalarType } from "../../src/wire/protobuf/descriptor.ts";

export interface EnumModel {
  readonly kind: "enum";
  readonly name: string;
  readonly fullName: string;
  readonly values: readonly { readonly name: string; readonly number: number }[];
  readonly file: string;
}

export interface FieldModel {
  readonly name: string;
  readonly property: string;
  readonly number: number;
  readonly repeated: boolean;
  readonly type: ScalarType | EnumModel | MessageModel;
  /** True if the field is a `bigint`; see `ID_FIELDS`. */
  readonly isBig: boolean;
  readonly oneof: string | undefined;
  /**
   * True for proto2 fields and members of a oneof: a zero is written, and differs from an absent
   * field.
   */
  readonly hasPresence: boolean;
  readonly isPacked: boolean;
}

export interface MessageModel {
  readonly kind: "message";
  readonly name: string;
  readonly fullName: string;
  readonly syntax: "proto2" | "proto3";
  readonly fields: FieldModel[];
  readonly file: string;
}

export interface MethodModel {
  readonly name: string;
  /** The lines of the comment above the declaration. */
  readonly comment: readonly string[];
  /** "read" if the method is declared with NO_SIDE_EFFECTS, which makes it safe to retry. */
  readonly effect: "read" | "write";
  readonly kind: (typeof METHOD_KINDS)[DescMethod["methodKind"]];
  readonly request: MessageModel;
  readonly response: MessageModel;
}

export interface ServiceModel {
  readonly name: string;
  readonly fullName: string;
  readonly comment: readonly string[];
  readonly methods: readonly MethodModel[];
}

export interface Model {
  readonly messages: readonly MessageModel[];
  readonly enums: readonly EnumModel[];
  readonly services: readonly ServiceModel[];
  /** Maps each output file to its .proto file. */
  readonly sources: ReadonlyMap<string, string>;
}

const METHOD_KINDS = {
  unary: "unary",
  server_streaming: "server-stream",
  client_streaming: "client-stream",
  bidi_streaming: "bidi-stream",
} as const;

const SCALARS: Partial<Record<ProtoScalar, ScalarType>> = {
  [ProtoScalar.INT64]: "int64",
  [ProtoScalar.UINT64]: "uint64",
  [ProtoScalar.INT32]: "int32",
  [ProtoScalar.UINT32]: "uint32",
  [ProtoScalar.BOOL]: "bool",
  [ProtoScalar.STRING]: "string",
  [ProtoScalar.BYTES]: "bytes",
};

/** Fields that we add to etcd's messages start here, so that they cannot collide with etcd's. */
const FIRST_EXTENSION_NUMBER = 1000;

/** 64-bit fields that hold opaque IDs and become `bigint`. All others become `number`. */
const ID_FIELDS: ReadonlySet<string> = new Set([
  ..."ID id member_id member_ID memberID cluster_id ClusterID node_id NodeID targetID".split(" "),
  ..."leader_id reporter_id disputed_by withheld_from unverified_copies".split(" "),
  ..."repeated_snapshots_to not_replicating_to member_ids lease_ids watch_id".split(" "),
  ..."lease leader from to vote voters learners voters_outgoing learners_next".split(" "),
]);

/**
 * Builds the model of all .proto files in `directory`.
 * @throws Error if a file does not compile or uses an unsupported feature
 */
export function loadModel(directory: string): Model {
  const files = compile(directory);
  const messages = new Map<DescMessage, MessageModel>();
  const enums = new Map<DescEnum, EnumModel>();
  const sources = new Map<string, string>();
  for (const source of files) {
    const syntax = source.proto.syntax === "proto3" ? "proto3" : "proto2";
    for (const [type, file] of declarations(source)) {
      sources.set(file, source.proto.name);
      for (const one of type.kind === "enum" ? [type] : type.nestedEnums) {
        enums.set(one, buildEnum(one, file));
      }
      if (type.kind === "enum") continue;
      if (type.nestedMessages.length > 0)
        throw new Error(`${type}: nested messages are not supported`);
      const name = type.name.charAt(0).toUpperCase() + type.name.slice(1);
      messages.set(type, {
        kind: "message",
        name,
        fullName: type.typeName,
        syntax,
        fields: [],
        file,
      });
    }
  }
  // Fields are resolved in a second pass, because messages can refer to each other.
  const typeOf = (field: DescField): FieldModel["type"] | undefined => {
    if (field.fieldKind === "map") return undefined;
    if (field.message !== undefined) return messages.get(field.message);
    return field.enum !== undefined ? enums.get(field.enum) : SCALARS[field.scalar];
  };
  for (const [{ fields }, message] of messages) {
    for (const field of fields) message.fields.push(buildField(message, field, typeOf(field)));
  }
  const services = files.flatMap((file) => buildServices(file, messages));
  return { messages: [...messages.values()], enums: [...enums.values()], services, sources };
}

function buildServices(
  file: DescFile,
  messages: ReadonlyMap<DescMessage, MessageModel>,
): ServiceModel[] {
  // Services are field 6 of FileDescriptorProto, and methods are field 2 of a service.
  const commentAt = (...wanted: number[]): string[] => {
    const location = file.proto.sourceCodeInfo!.location.find(
      ({ path }) => `${path}` === `${wanted}`,
    );
    return location!.leadingComments.split("\n").slice(0, -1);
  };
  return file.services.map(({ name, typeName, methods }, serviceIndex) => ({
    name,
    fullName: typeName,
    comment: commentAt(6, serviceIndex),
    methods: methods.map((method, methodIndex) => ({
      name: method.name,
      comment: commentAt(6, serviceIndex, 2, methodIndex),
      effect:
        method.idempotency === MethodOptions_IdempotencyLevel.NO_SIDE_EFFECTS ? "read" : "write",
      kind: METHOD_KINDS[method.methodKind],
      request: messages.get(method.input)!,
      response: messages.get(method.output)!,
    })),
  }));
}

/** Returns the files' descriptors, sorted by name. */
function compile(directory: string): DescFile[] {
  const buf = createRequire(import.meta.url).resolve("@bufbuild/buf/bin/buf");
  const image = execFileSync(process.execPath, [buf, "build", "--output", "-"], { cwd: directory });
  const { files } = createFileRegistry(fromBinary(FileDescriptorSetSchema, image));
  return [...files].sort((a, b) => (a.proto.name < b.proto.name ? -1 : 1));
}

/** Yields the top-level messages and enums in source order, each with its output file. */
function* declarations(source: DescFile): Generator<[DescMessage | DescEnum, string]> {
  // A location's path starts with a field number of FileDescriptorProto.
  const byFieldNumber: Record<number, (DescMessage | DescEnum)[]> = {
    4: source.messages,
    5: source.enums,
  };
  const locations = source.proto.sourceCodeInfo!.location.filter(({ path }) => path.length === 2);
  let file = `${source.name.replaceAll("_", "-")}.ts`;
  for (const location of locations.sort((a, b) => a.span[0]! - b.span[0]!)) {
    const comments = [...location.leadingDetachedComments, location.leadingComments].join("\n");
    file = /^ file: (\S+)/m.exec(comments)?.[1] ?? file;
    const type = byFieldNumber[location.path[0]!]?.[location.path[1]!];
    if (type !== undefined) yield [type, file];
  }
}

function buildEnum({ name, typeName, parent, values }: DescEnum, file: string): EnumModel {
  return {
    kind: "enum",
    // "Type" alone would be meaningless outside its message.
    name: name === "Type" ? `${parent?.name ?? ""}${name}` : name,
    fullName: typeName,
    values: values.map(({ name, number }) => ({ name, number })),
    file,
  };
}

function buildField(
  message: MessageModel,
  field: DescField,
  type: FieldModel["type"] | undefined,
): FieldModel {
  const { name, number } = field;
  if (type === undefined) throw new Error(`${field}: its type is not supported`);
  if (field.proto.proto3Optional) throw new Error(`${field}: proto3 optional is not supported`);
  if (name.startsWith("quorate_") && number < FIRST_EXTENSION_NUMBER) {
    throw new Error(
      `${field}: etcd may use number ${number}; use ${FIRST_EXTENSION_NUMBER} or higher`,
    );
  }
  return {
    name,
    property: propertyName(name),
    number,
    repeated: field.fieldKind === "list",
    type,
    isBig: (type === "int64" || type === "uint64") && ID_FIELDS.has(name),
    oneof: field.oneof?.name,
    hasPresence: message.syntax === "proto2" || field.oneof !== undefined,
    isPacked: field.fieldKind === "list" && field.packed,
  };
}
