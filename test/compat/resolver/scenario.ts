// Generates a host's files, and the lookups to try on it, from a seed.

import type { SimRandom } from "../../simulation/sim-random.ts";

/** The addresses at which mock servers listen. The first two are the default name servers. */
export const SERVERS: readonly string[] = [
  "127.0.0.1",
  "::1",
  "127.0.0.53",
  "127.0.0.2",
  "fe80::53%lo",
];
/** The interface as a number, a missing route, a closed port, and text that is no address. */
const ODD_SERVERS = [
  "fe80::53%1",
  "fd00::53",
  "127.0.0.9",
  "localhost",
  "127.0.0.2:53",
  "127.0.0.2#x",
  "127.0.0.02",
  "",
];
const DOMAINS = ["etcd.test", "svc.test.", "ns.svc.test", "Upper.Test", ".", "onion", "# old"];
/** No query can contain these, or only with a short name. */
const INVALID_DOMAINS = ["a..test", `${"x".repeat(64)}.test`, `${"x".repeat(60)}.`.repeat(4)];
const OPTIONS = [
  "ndots:0",
  "ndots:2",
  "ndots:5",
  "ndots:99",
  "ndots:",
  "ndots:2x",
  "attempts:0",
  "attempts:1",
  "attempts:3",
  "use-vc",
  "tcp",
  "edns0 trust-ad",
  "single-request-reopen",
  "single-requests",
  "inet6",
  "# ndots:3",
];
const NAMES = [
  "n1",
  "n1.",
  "N1",
  "n2",
  "n1.etcd.test",
  "n1.etcd.test.",
  "N2.Etcd.Test",
  "a.b.c.d.e.test",
  "under_score",
  "localhost",
];
/** One more letter makes the longest valid name. */
const LONG_PREFIX = `${"y".repeat(62)}.`.repeat(4);
const ODD_NAMES = [
  "-n1",
  "n1-.test",
  "n1..test",
  ".n1",
  "10.1",
  "1-1",
  "a.onion",
  "n1;x",
  ".",
  `${"x".repeat(64)}.test`,
  `${LONG_PREFIX}z`,
  `${LONG_PREFIX}zz`,
];
const ADDRESSES = [
  "127.1.0.1",
  "127.1.0.11",
  "127.1.0.2",
  "fd00::1",
  "FD00:0:0:0:0:0:0:2",
  "fd00::a:0:0:1",
];
const SOURCES = [
  "files dns",
  "dns files",
  "files",
  "dns",
  "files mdns4_minimal [NOTFOUND=return] dns",
  "resolve [!UNAVAIL=return] files",
  "files myhostname",
  "files # dns",
  "",
  "dns\nhosts: files",
  "files\nno colon",
];

export interface Lookup {
  readonly kind: "host" | "names" | "srv";
  readonly name: string;
}

export interface Scenario {
  readonly hostname: string;
  /** By their name in /etc. Undefined means that the file is missing. */
  readonly files: Readonly<Record<string, string | undefined>>;
  readonly lookups: readonly Lookup[];
  /** Whether a server may leave a query unanswered, which costs a second each time. */
  readonly hasTimeouts: boolean;
  /** Whether the queries for IPv4 and IPv6 have a fixed order. */
  readonly isSequential: boolean;
}

/** Returns up to `max` values. */
export function some<T>(random: SimRandom, max: number, make: () => T): T[] {
  return Array.from({ length: random.below(max + 1) }, make);
}

export function generateScenario(random: SimRandom): Scenario {
  const hasTimeouts = random.oneIn(8);
  const isSequential = random.oneIn(2);
  // Go rotates with each query, so concurrent queries would race for the first server.
  const rotates = isSequential && random.oneIn(3);
  const name = (): string => random.pick(random.oneIn(6) ? ODD_NAMES : NAMES);
  const domain = (): string => random.pick(!rotates && random.oneIn(8) ? INVALID_DOMAINS : DOMAINS);
  const line = (...fields: string[]): string =>
    random.pick(["", "", "", "", "", "", " ", "\t", "#", ";"]) +
    fields.join(random.pick([" ", " ", "\t", "  "])) +
    random.pick(["\n", "\n", "\n", "\r\n", " \n", " # n2\n", " ; n2\n"]);

  const required = [
    ...(hasTimeouts ? ["timeout:1"] : []),
    ...(isSequential ? ["single-request"] : []),
    ...(rotates ? ["rotate"] : []),
  ];
  const resolvConf = [
    ...some(random, 5, () =>
      line("nameserver", random.pick(random.oneIn(4) ? ODD_SERVERS : SERVERS)),
    ),
    ...some(random, 2, () =>
      rotates || random.oneIn(2)
        ? line("search", ...some(random, 3, domain))
        : line("domain", domain(), ...some(random, 1, domain)),
    ),
    ...some(random, 2, () => line("options", ...some(random, 3, () => random.pick(OPTIONS)))),
    ...(required.length > 0 ? [`options ${required.join(" ")}`] : []),
  ].join("");
  // Go skips the hosts file for an invalid name if DNS comes first, whereas we always read it.
  const hasNsswitch = random.oneIn(2);
  const alias = (): string => (hasNsswitch ? random.pick(NAMES) : name());
  const hosts = some(random, 4, () =>
    line(random.oneIn(8) ? "127.1.0" : random.pick(ADDRESSES), ...some(random, 3, alias)),
  ).join("");
  const nsswitch = `passwd: files\nhosts:${random.pick([" ", "\t"])}${random.pick(SOURCES)}\n`;

  const lookup = (): Lookup => {
    const kind = random.pick(["host", "host", "srv", "names"] as const);
    if (kind === "names") return { kind, name: random.pick(ADDRESSES) };
    return { kind, name: kind === "srv" ? `_etcd-server._tcp.${name()}` : name() };
  };
  return {
    hostname: random.pick(["box", "box.", "box.etcd.test", "box.other.test."]),
    files: {
      "resolv.conf": required.length === 0 && random.oneIn(10) ? undefined : resolvConf,
      hosts: random.oneIn(10) ? undefined : hosts,
      "nsswitch.conf": hasNsswitch ? nsswitch : undefined,
    },
    lookups: Array.from({ length: hasTimeouts ? 4 : 16 }, lookup),
    hasTimeouts,
    isSequential,
  };
}
