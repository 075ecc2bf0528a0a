import assert from "node:assert/strict";
import { test } from "node:test";
import { serverNameOf, tlsOptions } from "./ctl-session.ts";
import { defineGlobals } from "./globals.ts";

test("secure discovery verifies the domain even without --cacert; the default verifies hosts", async () => {
  const nameWith = async (...args: string[]): Promise<string | undefined> => {
    const globals = defineGlobals();
    globals.flags.parse(["--discovery-srv=example.com", ...args]);
    const serverName = serverNameOf(globals);
    return (await tlsOptions({ ...globals, skipVerify: false, serverName }))?.servername;
  };
  assert.equal(await nameWith("--insecure-discovery=false"), "example.com");
  assert.equal(await nameWith("--insecure-transport=false"), undefined);
});
