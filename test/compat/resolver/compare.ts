// Compares our resolver with Go's for some seeds: `compare.ts GO_PROGRAM SEED...`. Both must send
// the same queries to the same servers, and return the same result. resolver.test.ts runs this in
// private namespaces, where /etc is empty and only the mock servers can be reached.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { promises as dns } from "node:dns";
import { once } from "node:events";
import { readdirSync, rmSync, writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { createInterface } from "node:readline";
import { DnsError } from "../../../src/net/dns-query.ts";
import { NameResolver } from "../../../src/net/resolver.ts";
import { canonicalIp, withoutRoot } from "../../../src/net/resolver-files.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import { type RawReply, type ReceivedQuery, serveDns } from "../../support/net/name-server.ts";
import { generateReply } from "./responses.ts";
import { generateScenario, type Lookup, type Scenario, SERVERS } from "./scenario.ts";

interface Result {
  readonly values?: readonly string[];
  readonly error?: string;
}

assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "the network is not private");
assert.deepEqual(readdirSync("/etc"), [], "/etc is not private");
// etcd's binaries cannot use the C library's plugins, so ours must find nothing there either.
Object.assign(dns, { lookup: () => Promise.reject(new Error("no plugins")) });

const [goProgram, ...seeds] = process.argv.slice(2);
let respond: (server: string, query: ReceivedQuery) => RawReply;
const stops = await Promise.all(
  SERVERS.map((host) =>
    serveDns({ host, port: 53, hasTcp: true }, (query) => respond(host, query)),
  ),
);
for (const seed of seeds) {
  await compareSeed(seed).catch((error: Error) => {
    console.log(`seed ${seed}: ${error.message}`);
    process.exitCode = 1;
  });
}
for (const { close } of stops) close();

async function compareSeed(seed: string): Promise<void> {
  const random = new SimRandom(seed);
  const scenario = generateScenario(random);
  for (const [name, text] of Object.entries(scenario.files)) {
    if (text === undefined) rmSync(`/etc/${name}`, { force: true });
    else writeFileSync(`/etc/${name}`, text);
  }
  const go = spawn(goProgram!, [scenario.hostname], {
    env: {},
    stdio: ["pipe", "pipe", "inherit"],
  });
  const goLines = createInterface({ input: go.stdout })[Symbol.asyncIterator]();
  // Created after Go's first lookup, because that program sets the host name.
  let resolver: NameResolver | undefined;
  try {
    for (const [index, lookup] of scenario.lookups.entries()) {
      const servers = random.fork(`lookup ${index}`);
      const theirs = await observe(servers, scenario, async () => {
        go.stdin.write(`${lookup.kind} ${lookup.name}\n`);
        return inOurForm(lookup, JSON.parse((await goLines.next()).value));
      });
      const ours = await observe(servers, scenario, () =>
        resolve((resolver ??= new NameResolver()), lookup),
      );
      const context = JSON.stringify(
        { lookup, theirs, ours, ...scenario, lookups: undefined },
        null,
        1,
      );
      assert.deepEqual(ours.queries, theirs.queries, context);
      assert.deepEqual(ours.values?.toSorted(), theirs.values?.toSorted(), context);
      // SRV records begin with their priority. Within one, Go's order is random.
      const priorities = ({ values }: Result) => values?.map((value) => value[0]);
      if (lookup.kind === "srv") assert.deepEqual(priorities(ours), priorities(theirs), context);
      if (ours.error === undefined) continue;
      // Of several failures we report the gravest. With concurrent queries, Go's choice is a race.
      const isRace = lookup.kind === "host" && !scenario.isSequential && ours.queries.length > 0;
      const isOnlyQuery = lookup.kind !== "host" && lookup.name.endsWith(".");
      if (isOnlyQuery || (gravity(ours.error) === gravity(theirs.error!) && !isRace))
        assert.equal(ours.error, theirs.error, context);
      else assert.ok(gravity(ours.error) >= gravity(theirs.error!), context);
    }
  } finally {
    go.kill();
    await once(go, "close");
  }
}

/** Runs a lookup. A server's reply depends only on the query, and on how often it has come. */
async function observe(random: SimRandom, scenario: Scenario, run: () => Promise<Result>) {
  const queries: string[] = [];
  respond = (server, query) => {
    const { type, name, isTcp, options } = query;
    const text = `${type} ${name} at ${server} over ${isTcp ? "TCP" : "UDP"} with ${options}`;
    const count = queries.filter((earlier) => earlier === text).length;
    queries.push(text);
    return generateReply(random.fork(`${text} ${count}`), query, scenario.hasTimeouts);
  };
  const result = await run();
  const typeOf = (query: string): string => (scenario.isSequential ? "" : query.split(" ")[0]!);
  return { ...result, queries: queries.toSorted((a, b) => typeOf(a).localeCompare(typeOf(b))) };
}

async function resolve(resolver: NameResolver, { kind, name }: Lookup): Promise<Result> {
  try {
    if (kind === "host") return { values: await resolver.lookupHost(name) };
    if (kind === "names") return { values: await resolver.lookupNames(name) };
    const records = await resolver.lookupSrv(name);
    return { values: records.map((r) => `${r.priority} ${r.weight} ${r.port} ${r.name}`) };
  } catch (error) {
    if (!(error instanceof DnsError)) throw error;
    return { error: error.message };
  }
}

/** Applies the conventions of `NameResolver` and `DnsError` to a result of Go's. */
function inOurForm({ kind, name }: Lookup, { values, error }: Result): Result {
  // If it has no name to query, Go returns neither values nor a fitting error.
  if (name.endsWith(".onion") && /^<nil>|onion: cannot unmarshal/.test(error ?? ""))
    return { error: `lookup ${name}: no such host` };
  if (values === undefined)
    return { error: error!.replace(/: (dial|read|write) (udp|tcp) .*: /, ": ") };
  if (kind === "host") return { values: [...new Set(values.map(canonicalIp))] };
  return {
    values: kind === "srv" ? values : values.map((value) => withoutRoot(value).toLowerCase()),
  };
}

function gravity(error: string): number {
  // Go fails on a search domain that fits in no query, whereas we skip it.
  if (error.endsWith("cannot marshal DNS message")) return 0;
  if (error.endsWith("no such host")) return 1;
  return error.endsWith("i/o timeout") ? 3 : 2;
}
