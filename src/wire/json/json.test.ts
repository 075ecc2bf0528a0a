// Checks our JSON codec against Go's protojson and encoding/json, as etcd's gateway uses them.

import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { ResponseHeader_DESCRIPTOR } from "../generated/messages/rpc.ts";
import {
  AuthUserAddRequest_DESCRIPTOR,
  encodeAuthUserAddRequest,
} from "../generated/messages/rpc-auth.ts";
import {
  decodePutRequest,
  decodeRangeRequest,
  PutRequest_DESCRIPTOR,
  RangeRequest_DESCRIPTOR,
  RangeResponse_DESCRIPTOR,
} from "../generated/messages/rpc-kv.ts";
import {
  LeaseGrantRequest_DESCRIPTOR,
  LeaseStatus_DESCRIPTOR,
} from "../generated/messages/rpc-lease.ts";
import { AlarmRequest_DESCRIPTOR } from "../generated/messages/rpc-maintenance.ts";
import {
  Compare_DESCRIPTOR,
  decodeTxnRequest,
  encodeTxnRequest,
  encodeTxnResponse,
  RequestOp_DESCRIPTOR,
  TxnRequest_DESCRIPTOR,
  TxnResponse_DESCRIPTOR,
} from "../generated/messages/rpc-txn.ts";
import { WatchCreateRequest_DESCRIPTOR } from "../generated/messages/rpc-watch.ts";
import { METHODS } from "../generated/services.ts";
import type { MessageDescriptor } from "../protobuf/descriptor.ts";
import { ProtoError } from "../protobuf/reader.ts";
import { decodeBase64, encodeBase64 } from "./base64.ts";
import { JsonMessageReader } from "./message-reader.ts";
import { JsonError, JsonScanner } from "./scanner.ts";
import { JsonMessagePrinter, toJson } from "./to-json.ts";

/** Parses `json` in one call and byte by byte, checks that both agree, and returns the message. */
function fromJson(descriptor: MessageDescriptor, json: string): Uint8Array {
  const bytes = Buffer.from(json);
  const whole = resultOf(() => read(descriptor, [bytes]));
  const chunks = Array.from(bytes, (byte) => Uint8Array.of(byte));
  assert.deepEqual(
    resultOf(() => read(descriptor, chunks)),
    whole,
  );
  if (whole instanceof Error) throw whole;
  return whole;
}

function resultOf(task: () => Uint8Array): Uint8Array | Error {
  try {
    return task();
  } catch (error) {
    assert.ok(error instanceof JsonError, String(error));
    return error;
  }
}

function read(descriptor: MessageDescriptor, packets: readonly Uint8Array[]): Uint8Array {
  const reader = new JsonMessageReader(descriptor);
  for (const packet of packets) {
    reader.push(packet, 0, packet.length);
    if (reader.isDone) return Uint8Array.from(reader.takeMessage());
  }
  assert.ok(reader.finish(), "the input contains no JSON value");
  return Uint8Array.from(reader.takeMessage());
}

const RANGE = RangeRequest_DESCRIPTOR;
const PUT = PutRequest_DESCRIPTOR;

/** Encoded messages and their JSON, both written by Go. */
const PAIRS: readonly (readonly [MessageDescriptor, string, string])[] = [
  [
    RANGE,
    "0a03666f6f1203666f7018ffffffffffffffffff0120818080808080801028023004480168808001",
    '{"key":"Zm9v", "range_end":"Zm9w", "limit":"-1", "revision":"9007199254740993", ' +
      '"sort_order":"DESCEND", "sort_target":"VALUE", "count_only":true, ' +
      '"max_create_revision":"16384"}',
  ],
  [
    Compare_DESCRIPTOR,
    "080210041a016b8204016c4000",
    '{"result":"LESS", "target":"LEASE", "key":"aw==", "range_end":"bA==", "lease":"0"}',
  ],
  [
    ResponseHeader_DESCRIPTOR,
    "08b298eaf1948386fccd0110cdd2918bd2b881cf8e01188080808080808080402002",
    '{"cluster_id":"14841639068965178418", "member_id":"10276657743932975437", ' +
      '"revision":"4611686018427387904", "raft_term":"2"}',
  ],
  [
    WatchCreateRequest_DESCRIPTOR,
    "0a016b18fbffffffffffffffff012a02010038ac02",
    '{"key":"aw==", "start_revision":"-5", "filters":["NODELETE", "NOPUT"], "watch_id":"300"}',
  ],
  [LeaseStatus_DESCRIPTOR, "0880808080808080808001", '{"ID":"-9223372036854775808"}'],
  [RangeResponse_DESCRIPTOR, "0a0012001801", '{"header":{}, "kvs":[{}], "more":true}'],
  [AlarmRequest_DESCRIPTOR, "0807", '{"action":7}'],
  [RequestOp_DESCRIPTOR, "0a00", '{"request_range":{}}'],
  [PUT, "", "{}"],
];

test("conversion between protobuf and JSON matches Go's output in both directions", () => {
  for (const [descriptor, hex, json] of PAIRS) {
    const bytes = Uint8Array.from(Buffer.from(hex, "hex"));
    assert.equal(toJson(descriptor, bytes), json);
    assert.equal(Buffer.from(fromJson(descriptor, json)).toString("hex"), hex, json);
    const compact = toJson(descriptor, bytes, 0, bytes.length, "compact");
    assert.equal(compact, json.replaceAll(", ", ","));
  }
});

test("responses are printed with their fields in Go's order", () => {
  const seen = new Set<MessageDescriptor>();
  const check = (descriptor: MessageDescriptor): void => {
    if (seen.has(descriptor)) return;
    seen.add(descriptor);
    assert.deepEqual(descriptor.fields, descriptor.declaredFields, descriptor.name);
    for (const { message } of descriptor.fields) if (message !== undefined) check(message());
  };
  for (const { response } of METHODS.values()) check(response);
});

test("toJson reads only the given byte range", () => {
  const bytes = Uint8Array.from(Buffer.from("ffff0a016bffff", "hex"));
  assert.equal(toJson(PUT, bytes, 2, 5), '{"key":"aw=="}');
  assert.throws(() => toJson(PUT, bytes), ProtoError);
});

test("strings escape quotes and control characters, and HTML in the compact style", () => {
  const name = 'a"\\\n\u0001<b>&\u2028é😀';
  const bytes = encodeAuthUserAddRequest({ name });
  const descriptor = AuthUserAddRequest_DESCRIPTOR;
  assert.equal(toJson(descriptor, bytes), '{"name":"a\\"\\\\\\n\\u0001<b>&\u2028é😀"}');
  assert.equal(
    toJson(descriptor, bytes, 0, bytes.length, "compact"),
    '{"name":"a\\"\\\\\\n\\u0001\\u003cb\\u003e\\u0026\\u2028é😀"}',
  );
  assert.deepEqual(fromJson(descriptor, toJson(descriptor, bytes)), bytes);
  assert.deepEqual(fromJson(descriptor, JSON.stringify({ name })), bytes);
});

test("both field name spellings are accepted; unknown names and null are ignored", () => {
  const put = decodePutRequest(
    fromJson(
      PUT,
      '{"key":"Zg==", "prevKv":true, "ignore_lease":true, "lease":null, "x":[{"y":1}]}',
    ),
  );
  assert.deepEqual([put.prevKv, put.ignoreLease, put.lease], [true, true, 0n]);
  const range = decodeRangeRequest(fromJson(RANGE, '{"sort_order":"BOGUS","sortTarget":"MOD"}'));
  assert.deepEqual([range.sortOrder, range.sortTarget], [0, 3]);
  assert.deepEqual(fromJson(LeaseGrantRequest_DESCRIPTOR, '{"ttl":5,"Key":1}'), new Uint8Array(0));
});

test("integers may be quoted, must be integral, and keep all 64 bits", () => {
  const accepted: Record<string, bigint> = {
    '"9223372036854775807"': 2n ** 63n - 1n,
    "-9223372036854775808": -(2n ** 63n),
    "1.0": 1n,
    "1e3": 1000n,
    "12.50e1": 125n,
    "100e-2": 1n,
    "-0": 0n,
    '"7"': 7n,
    '"3["': 3n,
    '"3 4"': 3n,
    '"1e1,x"': 10n,
  };
  for (const [json, value] of Object.entries(accepted)) {
    assert.equal(decodePutRequest(fromJson(PUT, `{"lease":${json}}`)).lease, value, json);
  }
  const rejected = [
    "1.5",
    "1e-1",
    "9223372036854775808",
    '" 1"',
    '"x"',
    '""',
    "true",
    "[]",
    "1e30",
  ];
  rejected.push('"3x"', '"3_"', '"3 "', '"1.5,"', '"1e"');
  for (const json of rejected) {
    const shown = json.replace("]", "");
    assert.throws(() => fromJson(PUT, `{"lease":${json}}`), {
      name: "JsonError",
      message: `proto:\u00a0(line 1:10): invalid value for int64 field lease: ${shown}`,
    });
  }
});

test("base64 accepts both alphabets and optional padding, and ignores line breaks", () => {
  const decoded: Record<string, string | undefined> = {
    Zm9v: "666f6f",
    "Zm8=": "666f",
    Zm8: "666f",
    "Zg==": "66",
    "_-8=": "ffef",
    "_-8": "ffef",
    "/+8=": "ffef",
    "Zm9v\n": "666f6f",
    "": "",
    "!!!": undefined,
    Z: undefined,
    Zm9vZ: undefined,
    "Zg=": undefined,
    "Zg==Zg==": undefined,
    "/_==": undefined,
  };
  for (const [text, hex] of Object.entries(decoded)) {
    const bytes = decodeBase64(text);
    assert.equal(bytes && Buffer.from(bytes).toString("hex"), hex, text);
  }
  assertWithSmallLimits(
    fc.property(fc.uint8Array({ maxLength: 50 }), (bytes) => {
      const text = encodeBase64(bytes);
      assert.deepEqual(Uint8Array.from(decodeBase64(text)!), bytes);
      assert.deepEqual(Uint8Array.from(decodeBase64(text.replace(/=+$/, ""))!), bytes);
    }),
  );
});

test("base64 accepts exactly the inputs that a reference implementation accepts", () => {
  const fragment = fc.constantFrom(
    ..."AZaz09+/-_=".split(""),
    "=",
    "==",
    "\n",
    "\r",
    " ",
    "\u0141",
  );
  const text = fc.array(fragment, { maxLength: 12 }).map((chunks) => chunks.join(""));
  assertWithSmallLimits(
    fc.property(text, (value) => {
      let digits = value.replace(/[\r\n]/g, "");
      const isPadded = value.length % 4 === 0;
      const hasWrongLength = isPadded && digits.length % 4 !== 0;
      if (isPadded) digits = digits.replace(/={1,2}$/, "");
      const alphabet = /[-_]/.test(digits) ? /^[\w-]*$/ : /^[A-Za-z0-9+/]*$/;
      const isValid = !hasWrongLength && digits.length % 4 !== 1 && alphabet.test(digits);
      const bytes = decodeBase64(value);
      assert.equal(bytes !== undefined, isValid, JSON.stringify(value));
      if (bytes !== undefined) assert.deepEqual(bytes, Buffer.from(digits, "base64"));
    }),
    { numRuns: 5000 },
  );
});

/** Rejected requests, with the error text of etcd's gateway. */
const REJECTED: readonly (readonly [MessageDescriptor, string, string])[] = [
  [RANGE, "{", "unexpected EOF"],
  [RANGE, '{"key":"Zm9v', "unexpected EOF"],
  [RANGE, "-", "unexpected EOF"],
  [RANGE, "nonsense", "invalid character 'o' in literal null (expecting 'u')"],
  [RANGE, "x", "invalid character 'x' looking for beginning of value"],
  [RANGE, "{'key':'Zm9v'}", "invalid character '\\'' looking for beginning of object key string"],
  [RANGE, '{"key":"Zm9v",}', "invalid character '}' looking for beginning of object key string"],
  [RANGE, '{"key" "x"}', "invalid character '\"' after object key"],
  [RANGE, '{"key":1 2}', "invalid character '2' after object key:value pair"],
  [RANGE, "[1 2]", "invalid character '2' after array element"],
  [RANGE, '{"key":"\n"}', "invalid character '\\n' in string literal"],
  [RANGE, '{"key":"\\x"}', "invalid character 'x' in string escape code"],
  [RANGE, '{"key":"\\u00g0"}', "invalid character 'g' in \\u hexadecimal character escape"],
  [RANGE, '{"limit":-a}', "invalid character 'a' in numeric literal"],
  [RANGE, '{"limit":1.a}', "invalid character 'a' after decimal point in numeric literal"],
  [RANGE, '{"limit":1ea}', "invalid character 'a' in exponent of numeric literal"],
  [RANGE, '{"limit":01}', "invalid character '1' after object key:value pair"],
  [RANGE, "{é", "invalid character 'Ã' looking for beginning of object key string"],
  [RANGE, "[".repeat(10_001), "exceeded max depth"],
  [RANGE, "[]", "proto:\u00a0syntax error (line 1:1): unexpected token ["],
  [RANGE, '"x"', 'proto:\u00a0syntax error (line 1:1): unexpected token "x"'],
  [RANGE, "null", "proto:\u00a0syntax error (line 1:1): unexpected token null"],
  [RANGE, '{"key":"!!!"}', 'proto:\u00a0(line 1:8): invalid value for bytes field key: "!!!"'],
  [RANGE, '{"key":123}', "proto:\u00a0(line 1:8): invalid value for bytes field key: 123"],
  [RANGE, '\n {"key":\n  {}}', "proto:\u00a0(line 2:3): invalid value for bytes field key: {"],
  [RANGE, '{"key":"","key":""}', 'proto:\u00a0(line 1:11): duplicate field "key"'],
  [RANGE, '{"range_end":1}', "proto:\u00a0(line 1:14): invalid value for bytes field rangeEnd: 1"],
  [
    RANGE,
    '{"serializable":"true"}',
    'proto:\u00a0(line 1:17): invalid value for bool field serializable: "true"',
  ],
  [
    TxnRequest_DESCRIPTOR,
    '{"success": [{"request_put": {}, "request_range": {}}]}',
    'proto:\u00a0(line 1:34): error parsing "request_range", oneof ' +
      "etcdserverpb.RequestOp.request is already set",
  ],
  [
    TxnRequest_DESCRIPTOR,
    '{"success":{}}',
    "proto:\u00a0syntax error (line 1:12): unexpected token {",
  ],
  [
    TxnRequest_DESCRIPTOR,
    '{"success":[5]}',
    "proto:\u00a0syntax error (line 1:13): unexpected token 5",
  ],
  [
    AuthUserAddRequest_DESCRIPTOR,
    '{"name":"a\\ud800bcdefgh"}',
    'proto:\u00a0syntax error (line 1:9): invalid escape code "bcdefg" in string',
  ],
  [AuthUserAddRequest_DESCRIPTOR, '{"name":"\\udc00"}', "proto:\u00a0unexpected EOF"],
  [
    AuthUserAddRequest_DESCRIPTOR,
    '{"name":1}',
    "proto:\u00a0(line 1:9): invalid value for string field name: 1",
  ],
];

test("invalid JSON is rejected with Go's error texts", () => {
  for (const [descriptor, json, message] of REJECTED) {
    assert.throws(() => fromJson(descriptor, json), { name: "JsonError", message }, json);
  }
});

/** Returns the values in `text`. @throws JsonError */
function valuesIn(text: string): string[] {
  const bytes = Buffer.from(text);
  const scanner = new JsonScanner({ onKey() {}, onScalar() {}, onOpen() {}, onClose() {} });
  const found: string[] = [];
  let from = 0;
  while (from < bytes.length) {
    const at = scanner.push(bytes, from, bytes.length);
    if (!scanner.isDone && !scanner.finish()) break;
    found.push(bytes.toString("utf8", from, at).trim());
    scanner.reset();
    from = at;
  }
  return found;
}

test("concatenated JSON values are scanned one at a time", () => {
  assert.deepEqual(valuesIn(' {"a":[1,{"b":"}"}]} 5\n"x"null 1'), [
    '{"a":[1,{"b":"}"}]}',
    "5",
    '"x"',
    "null",
    "1",
  ]);
});

test("the scanner accepts and rejects the same texts as JSON.parse", () => {
  const fragment = fc.constantFrom(
    ...'{}[],:"\\ \n0123-+.eE'.split(""),
    "true",
    "null",
    "\\u00e9",
    "a",
  );
  const text = fc.oneof(
    fc.json(),
    fc.array(fragment, { maxLength: 12 }).map((chunks) => chunks.join("")),
  );
  assertWithSmallLimits(
    fc.property(text, (value) => {
      let parses = true;
      try {
        JSON.parse(value);
      } catch {
        parses = false;
      }
      let scans = true;
      try {
        scans = valuesIn(value).length === 1;
      } catch (error) {
        assert.ok(error instanceof JsonError);
        scans = false;
      }
      assert.equal(scans, parses, JSON.stringify(value));
    }),
    { numRuns: 3000 },
  );
});

test("messages may be nested as deeply as the decoder allows, and not deeper", () => {
  const nest = (depth: number): string =>
    `${'{"success":[{"request_txn":'.repeat(depth)}{}${"}]}".repeat(depth)}`;
  const bytes = fromJson(TxnRequest_DESCRIPTOR, nest(400));
  assert.ok(decodeTxnRequest(bytes).success.length === 1);
  assert.equal(toJson(TxnRequest_DESCRIPTOR, bytes).length, nest(400).length);
  assert.throws(() => fromJson(TxnRequest_DESCRIPTOR, nest(600)), {
    message: "proto:\u00a0exceeded max recursion depth",
  });
  let nested: Uint8Array = new Uint8Array(0);
  for (let i = 0; i < 600; i++) nested = encodeTxnRequest({ success: [{ requestTxn: nested }] });
  assert.throws(() => toJson(TxnRequest_DESCRIPTOR, nested), ProtoError);
});

test("a large message prints the same JSON however it is chunked", () => {
  const kv = (size: number) => ({
    key: new Uint8Array(3),
    value: new Uint8Array(size),
    version: 1,
  });
  const kvs = [kv(0), kv(10), kv(100_000), kv(7)];
  const range = { header: { revision: 7 }, kvs, more: true, count: 4 };
  const many = { kvs: Array.from({ length: 2000 }, () => kv(20)), count: 2000 };
  const bytes = encodeTxnResponse({
    header: { memberId: 5n },
    succeeded: true,
    responses: [{ responseRange: range }, { responsePut: {} }, { responseRange: many }],
  });
  for (const style of ["spaced", "compact"] as const) {
    const whole = toJson(TxnResponse_DESCRIPTOR, bytes, 0, bytes.length, style);
    for (const chunkBytes of [1, 3, 1000, 65_536, bytes.length]) {
      const printer = new JsonMessagePrinter(TxnResponse_DESCRIPTOR, bytes.length, style);
      const chunk = new Uint8Array(chunkBytes);
      let text = "";
      for (let at = 0; at < bytes.length; at += chunkBytes) {
        // Reuse the previous chunk's memory, as a socket does.
        chunk.set(bytes.subarray(at, at + chunkBytes));
        assert.ok(!printer.isDone);
        text += printer.push(chunk.subarray(0, bytes.length - at));
      }
      assert.ok(printer.isDone);
      assert.equal(text, whole);
    }
  }
});

test("an empty message is complete after the first push", () => {
  const printer = new JsonMessagePrinter(RangeResponse_DESCRIPTOR, 0, "spaced");
  assert.equal(printer.push(new Uint8Array(0)), "{}");
  assert.ok(printer.isDone);
});
