// Parsing client input must take linear time, because one thread serves all clients. The CPU limit
// is 100 times what input of this size needs, and a quadratic parser would exceed it by another
// factor of 100.

import assert from "node:assert/strict";
import { test } from "node:test";
import { gatewayMetadata, parseGatewayTimeout } from "../../../src/net/gateway/http-output.ts";
import { bearerAuthorization } from "../../../src/net/gateway/websocket.ts";
import {
  isGrpcContentType,
  parseTimeout,
  percentEncode,
  unknownMethod,
} from "../../../src/net/grpc/text.ts";
import { HeaderField } from "../../../src/net/http2/headers.ts";
import { encodeMemberAddRequest } from "../../../src/wire/generated/messages/rpc-cluster.ts";
import { PutRequest_DESCRIPTOR } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeDowngradeRequest } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { TxnRequest_DESCRIPTOR } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { decodeBase64 } from "../../../src/wire/json/base64.ts";
import { JsonMessageReader } from "../../../src/wire/json/message-reader.ts";
import { JsonError } from "../../../src/wire/json/scanner.ts";
import type { MessageDescriptor } from "../../../src/wire/protobuf/descriptor.ts";
import { startSingleMember } from "../../simulation/test-cluster.ts";

const SIZE = 512 * 1024;
const MAX_CPU_MS = 3000;
const PACKET_BYTES = 1400;

/** Repeats `part` up to `SIZE` characters. */
const many = (part: string): string => part.repeat(Math.floor(SIZE / part.length));

/** Measures CPU time, which is independent of other load on the host. */
function cpuMs(task: () => void): number {
  const before = process.cpuUsage();
  task();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1000;
}

function readJson(descriptor: MessageDescriptor, json: string): void {
  const bytes = Buffer.from(json);
  const reader = new JsonMessageReader(descriptor);
  try {
    for (let at = 0; at < bytes.length && !reader.isDone; at += PACKET_BYTES) {
      reader.push(bytes, at, Math.min(at + PACKET_BYTES, bytes.length));
    }
    if (reader.isDone || reader.finish()) reader.takeMessage();
  } catch (error) {
    assert.ok(error instanceof JsonError, String(error));
  }
}

const PUTS: Readonly<Record<string, () => string>> = {
  "a fraction with many zeros": () => `{"lease":1.${many("0")}1}`,
  "zeros in quotes": () => `{"lease":"${many("0")}"}`,
  "a number of many digits": () => `{"lease":${many("7")}}`,
  "many digits with a negative exponent": () => `{"lease":${many("7")}e-1}`,
  "a long exponent": () => `{"lease":1e${many("0")}1}`,
  "white space in quotes": () => `{"lease":"1${many(" ")}x"}`,
  "white space": () => `{${many(" ")}}`,
  "a large value": () => `{"key":"${many("QUJD")}"}`,
  "nothing but padding": () => `{"key":"${many("=")}"}`,
  "base64 with a newline after every character": () => `{"key":"${many("Q\\n")}"}`,
  escapes: () => `{"${many("\\u0061")}":1}`,
  surrogates: () => `{"${many("\\ud83d\\ude00")}\\ud800":1}`,
  "unknown lists": () => `{"x":[${many("1,")}1]}`,
  "unknown deep lists": () => `{"x":[${many(`${"[".repeat(9000)}${"]".repeat(9000)},`)}1]}`,
  "unknown fields": () => `{${many('"x":1,')}"x":1}`,
  "an unterminated string": () => `"${many("{}")}`,
  "unclosed brackets": () => many("["),
  "an error after many lines": () => `{${many("\n")}"key":1}`,
  "an error after many characters": () => `{"x":"${many("é")}","key":1}`,
};

const TXNS: Readonly<Record<string, () => string>> = {
  "a value in deeply nested transactions": () => {
    const depth = 490;
    const value = `{"requestPut":{"value":"${many("QUJD")}"}}`;
    return `${'{"success":[{"requestTxn":'.repeat(depth)}{"success":[${value}]}${"}]}".repeat(depth)}`;
  },
  "many operations": () => `{"success":[${many('{"requestPut":{}},')}{}]}`,
};

const HEADERS: Readonly<Record<string, (text: string) => unknown>> = {
  base64: decodeBase64,
  "grpc-timeout": parseTimeout,
  "grpc-timeout of the gateway": parseGatewayTimeout,
  "content-type": (text) => isGrpcContentType(`application/grpc${text}`),
  "grpc-message": percentEncode,
  ":path": (text) => unknownMethod(text, new Set()),
  "a field": (text) => new HeaderField(text, text),
  metadata: (text) => gatewayMetadata({ [text]: text }, text),
  "a token in sec-websocket-protocol": (text) => bearerAuthorization(`Bearer,${text}`),
};

test("JSON bodies are parsed in linear time", () => {
  for (const [name, text] of Object.entries(PUTS)) {
    const ms = cpuMs(() => readJson(PutRequest_DESCRIPTOR, text()));
    assert.ok(ms < MAX_CPU_MS, `${name}: ${ms} ms`);
  }
  for (const [name, text] of Object.entries(TXNS)) {
    const ms = cpuMs(() => readJson(TxnRequest_DESCRIPTOR, text()));
    assert.ok(ms < MAX_CPU_MS, `${name}: ${ms} ms`);
  }
});

test("headers are parsed in linear time", () => {
  const texts = ["0", " ", "\t", "/", "=", "%", "a,", ".", "1.", "+-", "\r\n"].map(many);
  for (const [name, read] of Object.entries(HEADERS)) {
    for (const text of [...texts, ...texts.map((base) => `${base}x`)]) {
      const ms = cpuMs(() => read(text));
      assert.ok(ms < MAX_CPU_MS, `${name}: ${JSON.stringify(text.slice(-3))}, ${ms} ms`);
    }
  }
});

test("string fields in requests are parsed in linear time", () => {
  const member = startSingleMember();
  const texts = ["1", "1.", ".", "http://a:1/", "http://[", "%", "@", "%25", ","].map(many);
  for (const text of texts) {
    const version = encodeDowngradeRequest({ version: `3.${text}x` });
    const added = encodeMemberAddRequest({ peerURLs: [`http://${text}`] });
    const ms = cpuMs(() => {
      member.invokeForError(Paths.Maintenance.Downgrade, version);
      member.invokeForError(Paths.Cluster.MemberAdd, added);
    });
    assert.ok(ms < MAX_CPU_MS, `${JSON.stringify(text.slice(-9))}, ${ms} ms`);
  }
});
