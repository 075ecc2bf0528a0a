// Sends the same auth changes, and the same requests from the affected users, to both servers.
// Compares authorization decisions, errors, and the order in which permissions are stored.

import fc from "fast-check";
import { Client } from "../../../src/client/rpc/client.ts";
import type { MemberProcess } from "../../support/member-process.ts";
import { authCalls, USERS } from "./auth-requests.ts";
import { wellFormed } from "./requests.ts";
import { describeCall, hex } from "./responses.ts";
import { testBoth } from "./server-pair.ts";

const CALLS = 1500;
const PASSWORD = "secret";

/** Returns one client for each user. */
async function logIn({ client, endpoint }: MemberProcess): Promise<Map<string, Client>> {
  const clients = new Map<string, Client>();
  for (const name of USERS) await client.auth.userAdd({ name, password: PASSWORD });
  await client.auth.userGrantRole({ user: "root", role: "root" });
  await client.auth.authEnable();
  for (const name of USERS) {
    const { token } = await client.auth.authenticate({ name, password: PASSWORD });
    clients.set(name, new Client({ endpoints: [endpoint], token }));
  }
  return clients;
}

const steps = fc.oneof(
  { weight: 2, arbitrary: fc.tuple(fc.constant("root"), authCalls) },
  { weight: 1, arbitrary: fc.tuple(fc.constantFrom(...USERS), authCalls) },
  { weight: 5, arbitrary: fc.tuple(fc.constantFrom(...USERS), wellFormed) },
);

testBoth(
  `${CALLS} authenticated calls get the same responses`,
  async ({ stock, ours, compare }, seed) => {
    const [theirs, own] = await Promise.all([logIn(stock), logIn(ours)]);
    try {
      for (const [user, call] of fc.sample(steps, { seed, numRuns: CALLS })) {
        const expected = await describeCall(theirs.get(user)!.engine, call);
        const actual = await describeCall(own.get(user)!.engine, call);
        if (!compare(`${user}: ${call.path} ${hex(call.message)}`, expected, actual)) return;
      }
    } finally {
      for (const client of [...theirs.values(), ...own.values()]) client.close();
    }
  },
);
