// Encodes DNS queries and reads the facts from a response (RFC 1035, section 4.1), with dns-packet.
//
// The library's `decode` rejects a whole message for one bad record, and does not limit its work.
// Like Go, we must use a response that is cut off, so we step through the records here and give the
// library only those that we need.

import packet from "dns-packet";

/** The record of each type. Names end with a dot. */
export interface DnsRecords {
  readonly A: string;
  readonly AAAA: string;
  readonly PTR: string;
  readonly SRV: SrvRecord;
}

export interface SrvRecord {
  readonly name: string;
  readonly port: number;
  readonly priority: number;
  readonly weight: number;
}

export interface DnsQuery<Type extends keyof DnsRecords> {
  readonly id: number;
  /** With a final dot. */
  readonly name: string;
  readonly type: Type;
}

export interface DnsResponse<Record> {
  readonly isTruncated: boolean;
  /** With the upper bits from the OPT record (RFC 6891, section 6.1.3). */
  readonly code: number;
  /** Whether the server neither owns the name nor recurses, and has sent nothing of use. */
  readonly isLameReferral: boolean;
  /** Whether an answer has the query's type, even if its data cannot be read. */
  readonly hasType: boolean;
  /** The answers of the query's type, up to the first malformed answer. */
  readonly records: Record[];
  readonly isMalformed: boolean;
}

/** @fixed The size that queries announce with EDNS. Go reads no more of a datagram. */
export const MAX_DATAGRAM_BYTES = 1232;
/**
 * Later records are ignored. Compression lets a response hold 3,000 names of 127 labels each, which
 * would block the thread.
 * @fixed It must not cut short a datagram, which can hold 110 records.
 */
const MAX_RECORDS = 128;
/** @fixed Go follows as many compression pointers in a name. */
const MAX_POINTERS = 10;
/** @fixed RFC 1035, section 2.3.4, without the root label. */
const MAX_NAME_BYTES = 254;

const HEADER_BYTES = 12;
/** The type, class, TTL and data length that follow a record's name. */
const FIELDS_BYTES = 10;
const RESPONSE_FLAG = 0x8000;
const POINTER = 0xc0;
const DOT = 0x2e;
const TYPE_CODES = { A: 1, PTR: 12, AAAA: 28, SRV: 33, OPT: 41 } as const;

interface Codec<Value> {
  /** For a record's data, `offset` is the position of its length. */
  decode(message: Buffer, offset: number): Value;
}

/** The library's type declarations omit these exports. */
const codecs = packet as unknown as Record<"a" | "aaaa" | "ptr", Codec<string>> & {
  readonly srv: Codec<Omit<SrvRecord, "name"> & { readonly target: string }>;
  readonly question: Codec<packet.Question>;
};

/** Each takes the position of a record's data. @throws Error if the data is malformed */
const DATA_READERS: {
  readonly [Type in keyof DnsRecords]: (message: Buffer, at: number) => DnsRecords[Type];
} = {
  A: (message, at) => codecs.a.decode(withBytesUpTo(message, at + 4), at - 2),
  AAAA: (message, at) => codecs.aaaa.decode(withBytesUpTo(message, at + 16), at - 2),
  PTR(message, at) {
    endOfName(message, at);
    return rooted(codecs.ptr.decode(message, at - 2));
  },
  SRV(message, at) {
    endOfName(message, at + 6);
    const { target, port, priority, weight } = codecs.srv.decode(message, at - 2);
    return { name: rooted(target), port, priority, weight };
  },
};

export function encodeQuery({ id, name, type }: DnsQuery<keyof DnsRecords>, edns: boolean): Buffer {
  const option = { type: "OPT", name: ".", udpPayloadSize: MAX_DATAGRAM_BYTES } as packet.OptAnswer;
  const flags = packet.RECURSION_DESIRED;
  return packet.encode({
    id,
    flags,
    questions: [{ name, type }],
    additionals: edns ? [option] : [],
  });
}

/**
 * Never throws. A message is "unreadable" if its header or question is malformed, "unrelated" if it
 * is no response to `query`, and "invalid" if it has more questions than the query.
 */
export function readResponse<Type extends keyof DnsRecords>(
  message: Buffer,
  query: DnsQuery<Type>,
): DnsResponse<DnsRecords[Type]> | "unreadable" | "unrelated" | "invalid" {
  const head = readHead(message);
  if (head === undefined) return "unreadable";
  const { flags, question, answerCount, authorityCount } = head;
  const isRelated =
    head.id === query.id &&
    (flags & RESPONSE_FLAG) !== 0 &&
    question.type === query.type &&
    question.class === "IN" &&
    rooted(question.name).toLowerCase() === query.name.toLowerCase();
  if (!isRelated) return "unrelated";
  if (head.questionCount > 1) return "invalid";

  const all = locateRecords(message, head.end, answerCount + authorityCount + head.additionalCount);
  const answers = all.slice(0, answerCount);
  const additionals = all.slice(answerCount + authorityCount);
  const records: DnsRecords[Type][] = [];
  let isMalformed = answers.length < Math.min(answerCount, MAX_RECORDS);
  try {
    for (const { type, dataAt, end } of answers) {
      if (type === TYPE_CODES[query.type]) records.push(DATA_READERS[query.type](message, dataAt));
      else withBytesUpTo(message, end);
    }
  } catch {
    isMalformed = true;
  }
  const ttl = additionals.find(({ type }) => type === TYPE_CODES.OPT)?.ttl ?? 0;
  const isEmpty = answerCount === 0 && additionals.length === 0;
  const canKnow = (flags & (packet.AUTHORITATIVE_ANSWER | packet.RECURSION_AVAILABLE)) !== 0;
  // The upper byte of the OPT record's TTL extends the code, and the next one is the EDNS version.
  const upperCode = (ttl & 0xff0000) === 0 ? ttl >>> 24 : 0;
  return {
    isTruncated: (flags & packet.TRUNCATED_RESPONSE) !== 0,
    code: (upperCode << 4) | (flags & 0xf),
    isLameReferral: isEmpty && !canKnow,
    hasType: answers.some(({ type }) => type === TYPE_CODES[query.type]),
    records,
    isMalformed,
  };
}

/** Returns the header and the first question, or undefined if either is missing or malformed. */
function readHead(message: Buffer) {
  try {
    const word = (index: number): number => message.readUInt16BE(2 * index);
    if (word(2) === 0) return undefined;
    return {
      id: word(0),
      flags: word(1),
      questionCount: word(2),
      answerCount: word(3),
      authorityCount: word(4),
      additionalCount: word(5),
      end: endOfName(message, HEADER_BYTES) + 4,
      question: codecs.question.decode(message, HEADER_BYTES),
    };
  } catch {
    return undefined;
  }
}

interface RecordPosition {
  readonly type: number;
  readonly ttl: number;
  readonly dataAt: number;
  /** As the record declares it, which may be past the end of the message. */
  readonly end: number;
}

/** Returns up to `count` records from `start` on, and stops before a malformed one. */
function locateRecords(message: Buffer, start: number, count: number): RecordPosition[] {
  const found: RecordPosition[] = [];
  try {
    while (found.length < Math.min(count, MAX_RECORDS)) {
      const at = endOfName(message, found.at(-1)?.end ?? start);
      const dataAt = at + FIELDS_BYTES;
      const end = dataAt + message.readUInt16BE(at + 8);
      found.push({
        type: message.readUInt16BE(at),
        ttl: message.readUInt32BE(at + 4),
        dataAt,
        end,
      });
    }
  } catch {
    // The caller sees that records are missing.
  }
  return found;
}

/**
 * Returns the position after a name. The library would follow thousands of pointers, and would take
 * a dot within a label for the end of that label.
 * @throws Error if the name is malformed
 */
function endOfName(message: Buffer, start: number): number {
  let end: number | undefined;
  for (let at = start, pointers = 0, bytes = 0; ; ) {
    const length = message.readUInt8(at);
    if (length === 0) return end ?? at + 1;
    if (length >= POINTER) {
      if (++pointers > MAX_POINTERS) throw new Error("too many pointers");
      end ??= at + 2;
      at = message.readUInt16BE(at) & 0x3fff;
    } else {
      bytes += length + 1;
      if ((length & POINTER) !== 0 || bytes > MAX_NAME_BYTES) throw new Error("name too long");
      for (const last = at++ + length; at <= last; at++)
        if (message[at] === DOT) throw new Error("dot in a label");
    }
  }
}

/** Returns `message`. @throws Error if it is shorter, which the library would not notice */
function withBytesUpTo(message: Buffer, end: number): Buffer {
  if (end > message.length) throw new Error("record cut off");
  return message;
}

function rooted(name: string): string {
  return name === "." ? name : `${name}.`;
}
