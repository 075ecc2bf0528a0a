// A name server on the loopback interface, and resolvers that ask only such servers.

import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, isIPv4 } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import packet from "dns-packet";
import type { DnsQuery, DnsRecords } from "../../../src/net/dns-message.ts";
import { NameResolver, systemResolver } from "../../../src/net/resolver.ts";

/** Its name has no final dot. */
export interface ReceivedQuery extends DnsQuery<keyof DnsRecords> {
  readonly isTcp: boolean;
  /** The position after the question, which is the same in the response. */
  readonly questionEnd: number;
  /** Whether it asks for recursion, and the size that it announces with EDNS. */
  readonly options: string;
}

export interface RawReply {
  readonly messages: readonly Buffer[];
  /** Ends a TCP connection early. */
  readonly closeAfterBytes?: number;
}

interface Place {
  readonly host?: string;
  readonly port?: number;
  /** Needs a `port` that is free for TCP too. */
  readonly hasTcp?: boolean;
}

/** Listens for queries, and sends whatever `respond` returns. */
export async function serveDns(
  { host = "127.0.0.1", port = 0, hasTcp = false }: Place,
  respond: (query: ReceivedQuery) => RawReply,
): Promise<{ readonly port: number; readonly close: () => void }> {
  const udp = createSocket(isIPv4(host) ? "udp4" : "udp6", (request, sender) => {
    for (const message of respond(readQuery(request, false)).messages)
      udp.send(message, sender.port, sender.address);
  });
  const tcp = createServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", (request: Buffer) => {
      const { messages, closeAfterBytes } = respond(readQuery(request.subarray(2), true));
      const bytes = Buffer.concat(messages.flatMap((m) => [Buffer.of(m.length >> 8, m.length), m]));
      if (closeAfterBytes !== undefined) socket.end(bytes.subarray(0, closeAfterBytes));
      else socket.write(bytes.subarray(0, 1), () => socket.write(bytes.subarray(1)));
    });
  });
  await once(udp.bind(port, host), "listening");
  if (hasTcp) await once(tcp.listen(port, host), "listening");
  const close = (): void => {
    udp.close();
    tcp.close();
  };
  return { port: udp.address().port, close };
}

function readQuery(request: Buffer, isTcp: boolean): ReceivedQuery {
  const { id, questions, additionals, flag_rd: recurses } = packet.decode(request);
  const { name, type } = questions![0]!;
  const size = (additionals![0] as packet.OptAnswer | undefined)?.udpPayloadSize;
  const [questionEnd, options] = [
    request.indexOf(0, 12) + 5,
    `recursion ${recurses}, EDNS ${size}`,
  ];
  return { id: id!, name, type: type as keyof DnsRecords, isTcp, questionEnd, options };
}

/**
 * The records as text: an address (A, AAAA), a name (PTR), or "priority weight port name" (SRV).
 * Undefined means that the name does not exist. A referral comes from a server that does not
 * recurse. "truncated" cuts off an answer, and tells the resolver to use TCP.
 */
type Reply = readonly string[] | undefined | "silence" | "failure" | "referral" | "truncated";

const FLAGS = { failure: 2, referral: 0, truncated: packet.TRUNCATED_RESPONSE } as const;

export class NameServer {
  /** Each as "TYPE name". */
  readonly queries: string[] = [];
  reply: (query: string, isTcp?: boolean) => Reply;
  /** For the configuration files of a resolver. */
  readonly directory: string = mkdtempSync(join(tmpdir(), "quorate-name-server-"));
  port = 0;

  private constructor(reply: NameServer["reply"]) {
    this.reply = reply;
  }

  static async start(
    t: TestContext,
    reply: NameServer["reply"],
    place: Place = {},
  ): Promise<NameServer> {
    const server = new NameServer(reply);
    t.after(() => rmSync(server.directory, { recursive: true }));
    const { port, close } = await serveDns(place, (query) => ({
      messages: server.#respond(query),
    }));
    t.after(close);
    server.port = port;
    return server;
  }

  #respond({ id, name, type, isTcp }: ReceivedQuery): Buffer[] {
    this.queries.push(`${type} ${name}`);
    const reply = this.reply(`${type} ${name}`, isTcp);
    if (reply === "silence") return [];
    const head = { type: "response" as const, id, questions: [{ name, type }] };
    if (typeof reply === "string") {
      const answers: packet.Answer[] =
        reply === "truncated" ? [{ name, type: "TXT", data: "x" }] : [];
      const message = packet.encode({ ...head, flags: FLAGS[reply], answers });
      return [message.subarray(0, message.length - answers.length)];
    }
    const answers = reply?.map((text): packet.Answer => {
      if (type !== "SRV") return { name, type, data: text };
      const [priority, weight, port, target] = text.split(" ") as [string, string, string, string];
      return { name, type, data: { priority: +priority, weight: +weight, port: +port, target } };
    });
    return [
      packet.encode({ ...head, flags: packet.RECURSION_AVAILABLE | (reply ? 0 : 3), answers }),
    ];
  }
}

type ResolverFiles = Partial<Record<"resolv.conf" | "nsswitch.conf" | "hosts", string>>;

interface TestResolver {
  readonly resolver: NameResolver;
  write(files: ResolverFiles): void;
}

/** By default, the resolver asks 127.0.0.1, and has no search list and no hosts file. */
export function resolverFor(
  { port, directory }: NameServer,
  files: ResolverFiles = {},
): TestResolver {
  const write = (texts: ResolverFiles): void => {
    for (const [name, text] of Object.entries(texts)) writeFileSync(join(directory, name), text);
  };
  write({ "resolv.conf": "nameserver 127.0.0.1\ndomain .\n", ...files });
  return { resolver: new NameResolver({ directory, port }), write };
}

/** Sends all lookups of this process to a new name server, until the test ends. */
export async function mockDns(
  t: TestContext,
  reply: (query: string) => Reply,
  files: ResolverFiles = {},
): Promise<NameServer> {
  const server = await NameServer.start(t, reply);
  const { resolver } = resolverFor(server, files);
  const lookups = ["lookupHost", "lookupHostOrStale", "lookupNames", "lookupSrv"] as const;
  for (const method of [...lookups, "isUnanswered"] as const)
    t.mock.method(systemResolver(), method, resolver[method].bind(resolver));
  return server;
}
