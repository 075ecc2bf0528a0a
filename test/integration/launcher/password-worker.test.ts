import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { ROOT } from "../../../tools/paths.ts";

/** The password "secret", hashed by Go's bcrypt. */
const GO_HASH = "$2a$04$Gg48gN/Geci07.SwLLaDzurw74ljImH/VONB1po45BD7kr6PfQBTW";

test("the bundled worker starts and responds", () => {
  const path = join(ROOT, "dist", "programs", "passwords.cjs");
  const program = `
    const worker = new (require("node:worker_threads").Worker)(process.argv[1]);
    worker.on("message", ({ body }) => { console.log(body); worker.terminate(); });
    worker.postMessage({ id: 1, body: { password: "secret", setting: process.argv[2] } });`;
  const output = execFileSync(process.execPath, ["-e", program, path, GO_HASH], {
    encoding: "utf8",
  });
  assert.equal(output, `${GO_HASH}\n`);
});
