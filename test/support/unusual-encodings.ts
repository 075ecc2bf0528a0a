// Generates valid but unusual protobuf encodings, and a sequence of writes to encode that way.

import { METHODS, Paths } from "../../src/wire/generated/services.ts";
import {
  type FieldDescriptor,
  isLengthDelimited,
  type MessageDescriptor,
} from "../../src/wire/protobuf/descriptor.ts";
import { decodeMessage, encodeMessage } from "../../src/wire/protobuf/message-codec.ts";
import type { SimRandom } from "../simulation/sim-random.ts";

const UNKNOWN_FIELD = 77;

/**
 * Returns an encoding that decodes to `init`. It may have explicit defaults, overwritten values,
 * split messages, unknown fields, wrong wire types, overlong varints and fields out of order.
 */
function encodeUnusually(
  descriptor: MessageDescriptor,
  init: unknown,
  random: SimRandom,
): Uint8Array {
  // Low rates yield messages with a single oddity, which no other oddity can mask.
  const oddityOneIn = random.pick([3, 15, 60]);
  const isOdd = (): boolean => random.oneIn(oddityOneIn);
  const varint = (value: bigint | number): number[] => {
    const groups: number[] = [];
    for (let rest = BigInt.asUintN(64, BigInt(value)); rest > 0n || !groups.length; rest >>= 7n) {
      groups.push(Number(rest & 127n));
    }
    while (groups.length < 10 && isOdd()) groups.push(0);
    return groups.map((group, at) => (at < groups.length - 1 ? group | 128 : group));
  };
  const record = (number: number, value: bigint | number[]): number[] =>
    typeof value === "bigint"
      ? [...varint(number * 8), ...varint(value)]
      : [...varint(number * 8 + 2), ...varint(value.length), ...value];
  const ignored = (field: FieldDescriptor | undefined): number[] => {
    const number = field?.number ?? UNKNOWN_FIELD;
    return random.pick([
      record(number, (field ? isLengthDelimited(field) : random.oneIn(2)) ? 1n : [1]),
      [...varint(number * 8 + 1), ...random.bytes(8)],
      [...varint(number * 8 + 5), ...random.bytes(4)],
      [...varint(number * 8 + 3), ...record(1, 1n), ...varint(number * 8 + 4)],
    ]);
  };
  const encodeValue = (field: FieldDescriptor, value: unknown): number[] => {
    const { number, type, repeated } = field;
    if (field.message !== undefined) {
      const parts = encodeFields(field.message(), value);
      if (repeated || !isOdd()) return record(number, parts.flat());
      return [parts.slice(0, 1), parts.slice(1)].flatMap((half) => record(number, half.flat()));
    }
    const isBytes = isLengthDelimited(field);
    let content = isBytes ? [...Buffer.from(value as Uint8Array)] : BigInt(value as number);
    const overwritten = !repeated && isOdd() ? record(number, isBytes ? [122] : 1n) : [];
    const isZero = typeof content === "bigint" ? content === 0n : content.length === 0;
    const isOptional = isZero && !repeated && field.oneof === undefined && !overwritten.length;
    if (isOptional && !isOdd()) return [];
    if (type === "bool" && !isZero && isOdd()) content = random.pick([2n, 1n << 40n]);
    if (type === "enum" && isOdd()) content = (content as bigint) + (1n << 32n);
    return [...overwritten, ...record(number, content)];
  };
  const encodeFields = ({ fields }: MessageDescriptor, message: unknown): number[][] => {
    const parts = fields.map((field) => {
      const value = (message as Record<string, unknown>)[field.property];
      const bytes = isOdd() ? ignored(field) : [];
      if (value === undefined) return bytes;
      if (field.oneof !== undefined && isOdd()) {
        const replaced = random.pick(fields.filter(({ oneof }) => oneof === field.oneof));
        bytes.push(...record(replaced.number, isLengthDelimited(replaced) ? [] : 1n));
      }
      return [...bytes, ...[value].flat().flatMap((item) => encodeValue(field, item))];
    });
    if (isOdd()) parts.push(ignored(undefined));
    return isOdd() ? parts.reverse() : parts;
  };
  const message = decodeMessage(descriptor, encodeMessage(descriptor, init));
  return Uint8Array.from(encodeFields(descriptor, message).flat());
}

interface Write {
  readonly path: string;
  readonly canonical: Uint8Array;
  readonly unusual: Uint8Array;
}

/**
 * Returns writes of every kind that pass the client's fields on to the log. In this order, they all
 * succeed, and leave the keys "a" and "z". `round` counts from 1 on a new cluster.
 */
export function unusualWrites(random: SimRandom, round: number): Write[] {
  const [a, key, z] = ["a", "k", "z"].map((text) => Buffer.from(text));
  const [id, name, role] = [BigInt(round), "user", "role"];
  const get = { requestRange: { key } };
  const put = { requestPut: { key, value: random.bytes(random.below(3)) } };
  const del = { requestDeleteRange: { key, prevKv: true } };
  const compare = [
    random.pick([
      { key, version: 0 },
      { key, target: 3, value: key },
    ]),
  ];
  const { KV, Lease, Auth, Maintenance } = Paths;
  const requests: [string, object][] = [
    [Lease.LeaseGrant, { id, ttl: 600 }],
    [KV.Put, { key: a, value: a }],
    [KV.Put, { key: z, prevKv: true }],
    [KV.Put, { key, value: key, lease: id }],
    [KV.Txn, { compare, success: [put], failure: [get] }],
    [KV.DeleteRange, { key }],
    [KV.Txn, { compare, success: [{ requestTxn: { success: [get, put] } }], failure: [del] }],
    [KV.Txn, { success: [del] }],
    [KV.Compact, { revision: round }],
    [Lease.LeaseRevoke, { id }],
    [Maintenance.Alarm, {}],
    [Auth.UserAdd, { name, options: { noPassword: true } }],
    [Auth.RoleAdd, { name: role }],
    [Auth.RoleGrantPermission, { name: role, perm: { key } }],
    [Auth.UserGrantRole, { user: name, role }],
    [Auth.RoleRevokePermission, { role, key }],
    [Auth.UserRevokeRole, { name, role }],
    [Auth.RoleDelete, { role }],
    [Auth.UserDelete, { name }],
    [Auth.AuthDisable, {}],
  ];
  return requests.map(([path, init]) => {
    const { request } = METHODS.get(path)!;
    const unusual = encodeUnusually(request, init, random);
    return { path, canonical: encodeMessage(request, init), unusual };
  });
}
