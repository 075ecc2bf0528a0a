// Compares our resolver with Go's, on generated hosts and name servers. See compare.ts.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { test } from "node:test";
import { ROOT } from "../../../tools/paths.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";

const SEED_COUNT = scaled(20, 1000);
/** Most of the time is spent waiting for timeouts, so several hosts run concurrently. */
const HOST_COUNT = scaled(2, 8);

const SETUP = [
  "ip link set lo up",
  "ip address add fe80::53/64 dev lo nodad",
  "mount -t tmpfs none /etc",
  'exec "$@"',
].join(" && ");

test(`names resolve as in Go, for ${SEED_COUNT} seeds from ${SEED}`, async () => {
  const program = stockBinaries("resolver")["resolver"]!;
  const user = process.getuid?.() === 0 ? [] : ["--user", "--map-root-user"];
  const isolate = [...user, "--net", "--mount", "--uts", "sh", "-c", SETUP, "sh"];
  const node = [process.execPath, "--import", join(ROOT, "tools/register.js")];
  const compare = [...node, join(ROOT, "test/compat/resolver/compare.ts"), program];
  const seeds = Array.from({ length: SEED_COUNT }, (_, index) => `${SEED + index}`);
  const exits = Array.from({ length: HOST_COUNT }, (_, host) => {
    const share = seeds.filter((_, index) => index % HOST_COUNT === host);
    const options = { stdio: "inherit", env: { ...process.env, NODE_EXTRA_CA_CERTS: "" } } as const;
    return once(spawn("unshare", [...isolate, ...compare, ...share], options), "exit");
  });
  for (const [code] of await Promise.all(exits)) assert.equal(code, 0, "see the output above");
});
