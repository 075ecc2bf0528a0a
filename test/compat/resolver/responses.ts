// Generates what a name server sends for a query: answers, failures and malformed messages.

import packet from "dns-packet";
import type { SimRandom } from "../../simulation/sim-random.ts";
import type { RawReply, ReceivedQuery } from "../../support/net/name-server.ts";
import { some } from "./scenario.ts";

const { AUTHORITATIVE_ANSWER, RECURSION_AVAILABLE, TRUNCATED_RESPONSE } = packet;
const TARGETS = ["n1.etcd.test", "N2.Etcd.Test", "n3", "a_b.test"];
const ODD_TARGETS = ["bad name.test", "-n1.test", "10.0.0.1", "ü.test"];
/** A loop, a pointer past the end, a reserved label type and a dot in a label. */
const BAD_NAMES = [
  (at: number) => [0xc0 | (at >> 8), at],
  () => [0xff, 0xff],
  () => [0x41, 0x61, 0],
  () => [3, 0x61, 0x2e, 0x62, 0],
];

export function generateReply(random: SimRandom, query: ReceivedQuery, maySkip: boolean): RawReply {
  const response = generateResponse(random, query);
  const { isTcp } = query;
  if (random.oneIn(6)) {
    const forged = forge(random, Buffer.from(response), query);
    // Over UDP, the resolver must keep waiting. Over TCP, only the first message counts.
    return { messages: maySkip && random.oneIn(4) ? [forged] : [forged, response] };
  }
  if (maySkip && random.oneIn(16)) return { messages: [] };
  if (isTcp && random.oneIn(8))
    return { messages: [response], closeAfterBytes: random.pick([0, 1, 2, 9]) };
  // The cut must leave the question, or the datagram would be ignored.
  const cut = query.questionEnd + random.below(response.length - query.questionEnd + 1);
  if (!isTcp && random.oneIn(6)) {
    response.writeUInt16BE(response.readUInt16BE(2) | TRUNCATED_RESPONSE, 2);
    return { messages: [response.subarray(0, cut)] };
  }
  return {
    messages: [
      random.oneIn(8) && (response[3]! & 0xf) === 0 ? response.subarray(0, cut) : response,
    ],
  };
}

/** Returns a message that is not the response to `query`. */
function forge(random: SimRandom, message: Buffer, { questionEnd }: ReceivedQuery): Buffer {
  if (random.oneIn(4)) return message.subarray(0, random.below(questionEnd));
  // NXDOMAIN, so that using the message changes the result.
  message[3] = 0x83;
  // The ID, the response flag, the question count, and the question's type, class and name.
  const changes = [
    [0, 1],
    [2, 0x80],
    [5, message[5]!],
    [questionEnd - 3, 2],
    [questionEnd - 1, 2],
    [13, 1],
  ] as const;
  const [at, bits] = random.pick(changes);
  message[at]! ^= bits;
  return message;
}

function generateResponse(random: SimRandom, query: ReceivedQuery): Buffer {
  // A comment at the end of a line is a search domain too, but no zone has such a name.
  const code = /[#;]/.test(query.name)
    ? 3
    : random.pick([0, 0, 0, 0, 0, 0, 0, 3, 3, 3, 3, 2, 2, 5, 1]);
  const role = random.pick([RECURSION_AVAILABLE, RECURSION_AVAILABLE, AUTHORITATIVE_ANSWER, 0]);
  const name = random.oneIn(4) ? query.name.toUpperCase() : query.name;
  const count = code !== 0 && !random.oneIn(8) ? 0 : random.pick([0, 0, 1, 1, 2, 3, 3, 100]);
  const answers = Array.from({ length: count }, () => generateAnswer(random, query, count > 3));
  const authorities = some(
    random,
    1,
    (): packet.Answer => ({ type: "NS", name: "test", data: "ns.test" }),
  );
  const additionals = some(random, 1, (): packet.Answer => {
    if (random.oneIn(3)) return { type: "A", name: "ns.test", data: "127.9.9.9" };
    const [extendedRcode, ednsVersion] = [+random.oneIn(6), +random.oneIn(6)];
    return { type: "OPT", name: ".", extendedRcode, ednsVersion } as packet.OptAnswer;
  });
  const head = packet.encode({
    type: "response",
    id: query.id,
    flags: role | code,
    questions: [{ name, type: query.type }],
  });
  const parts: Buffer[] = [head];
  const badAnswer =
    code === 0 && additionals.length === 0 && random.oneIn(4) ? random.below(4) : -1;
  for (const [index, record] of [...answers, ...authorities, ...additionals].entries()) {
    const encoded = packet.encode({ answers: [record] }).subarray(12);
    const fields = encoded.subarray(encoded.indexOf(0) + 1);
    if (index >= count) parts.push(encoded);
    else if (index !== badAnswer) parts.push(Buffer.of(0xc0, 12), fields);
    else parts.push(Buffer.from(random.pick(BAD_NAMES)(Buffer.concat(parts).length)), fields);
  }
  if (random.oneIn(40)) head.writeUInt16BE(2, 4);
  const miscount =
    code === 0 && additionals.length === 0 && random.oneIn(8) ? random.pick([1, 60_000]) : 0;
  head.writeUInt16BE(count + miscount, 6);
  head.writeUInt16BE(authorities.length, 8);
  head.writeUInt16BE(additionals.length, 10);
  return Buffer.concat([...parts, Buffer.alloc(random.oneIn(10) ? 3 : 0, 0xff)]);
}

/** The record's name is left to the caller. */
function generateAnswer(
  random: SimRandom,
  { type }: ReceivedQuery,
  isValid: boolean,
): packet.Answer {
  const name = ".";
  const target = random.pick(!isValid && random.oneIn(8) ? ODD_TARGETS : TARGETS);
  if (random.oneIn(6)) return { name, type: "CNAME", data: target };
  if (random.oneIn(12)) return { name, type: "TXT", data: "text" };
  if (type === "A") return { name, type, data: `127.2.0.${random.below(256)}` };
  if (type === "AAAA")
    return {
      name,
      type,
      data: random.pick(["fd00::", "fd00:0:1::", "::ffff:7f02:"]) + random.below(99),
    };
  if (type === "PTR") return { name, type, data: target };
  const [priority, weight, port] = [random.below(3), random.below(3), random.below(65_536)];
  return { name, type: "SRV", data: { priority, weight, port, target } };
}
