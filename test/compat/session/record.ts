// A session is a transcript without recorded output. Each test run records it against both etcd and
// Quorate, and compares the results. To print one:
//
//   node --import ./tools/register.js test/compat/session/record.ts NAME ours|stock [3.7|3.4]

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { findRoot } from "../../support/repository.ts";
import { ourPrograms, stockPrograms } from "../golden/programs.ts";
import { runTranscript } from "../golden/run-transcript.ts";
import { type Item, parseTranscript, showTranscript } from "../golden/transcript.ts";
import { debianEtcdctl } from "./debian.ts";

type Server = "ours" | "stock";
export type ClientVersion = "3.7" | "3.4";

export async function record(
  name: string,
  server: Server,
  client: ClientVersion = "3.7",
): Promise<Item[]> {
  const path = join(findRoot(), "test", "compat", "session", `${name}.txt`);
  const items = parseTranscript(readFileSync(path, "utf8"));
  const stock = stockPrograms();
  const programs = {
    etcd: server === "ours" ? ourPrograms().etcd : stock.etcd,
    etcdctl: client === "3.7" ? stock.etcdctl : [debianEtcdctl()],
    etcdutl: stock.etcdutl,
  };
  return runTranscript(items, programs);
}

if (process.argv[1] !== undefined && /session[\\/]record\.[jt]s$/.test(process.argv[1])) {
  const [name = "session", server = "ours", client = "3.7"] = process.argv.slice(2);
  console.log(showTranscript(await record(name, server as Server, client as ClientVersion)));
}
