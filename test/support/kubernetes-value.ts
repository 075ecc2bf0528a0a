// Encodes objects in the protobuf storage format of the Kubernetes API server.

/** A protobuf message as a map from field number to value. An array is a repeated field. */
export interface Message {
  readonly [field: number]: Content | readonly Content[];
}

type Content = string | number | Uint8Array | Message;

function encodeMessage(message: Message): Uint8Array {
  const parts = Object.entries(message).flatMap(([field, contents]) =>
    (Array.isArray(contents) ? contents : [contents]).flatMap((content: Content) => {
      if (typeof content === "number") return [varint(Number(field) << 3), varint(content)];
      const isBytes = typeof content === "string" || content instanceof Uint8Array;
      const bytes = isBytes ? Buffer.from(content as string) : encodeMessage(content);
      return [varint((Number(field) << 3) | 2), varint(bytes.length), bytes];
    }),
  );
  return Buffer.concat(parts);
}

function varint(value: number): Uint8Array {
  const bytes: number[] = [];
  let rest = value;
  for (; rest >= 128; rest = Math.floor(rest / 128)) bytes.push((rest % 128) | 128);
  return Uint8Array.of(...bytes, rest);
}

export interface KubernetesObject {
  readonly apiVersion: string;
  readonly kind: string;
  readonly name: string;
  readonly namespace?: string;
  readonly labels?: Readonly<Record<string, string>>;
  /** All fields but the metadata, which is field 1. */
  readonly fields: Message;
}

const CREATED_SECONDS = 1_798_000_000;

export function kubernetesValue(object: KubernetesObject): Uint8Array {
  const { apiVersion, kind, name, namespace, labels = {}, fields } = object;
  // ObjectMeta: 1 name, 3 namespace, 5 uid, 8 creationTimestamp, 11 labels, 17 managedFields.
  const metadata: Message = {
    1: name,
    ...(namespace === undefined ? {} : { 3: namespace }),
    5: "9d1c0a52-6a3e-4b0e-8a53-0d7f4f0c9d11",
    8: { 1: CREATED_SECONDS },
    11: Object.entries(labels).map(([key, value]) => ({ 1: key, 2: value })),
    17: [{ 1: "kubelet", 2: "Update", 7: { 1: '{"f:status":{}}' } }],
  };
  const raw = encodeMessage({ 1: metadata, ...fields });
  // runtime.Unknown: 1 typeMeta, 2 raw.
  const envelope = encodeMessage({ 1: { 1: apiVersion, 2: kind }, 2: raw });
  return Buffer.concat([Buffer.from("k8s\0"), envelope]);
}
