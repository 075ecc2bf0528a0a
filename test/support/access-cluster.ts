// Runs `etcdctl apply` against real members, and checks the result through etcd's API.

import assert from "node:assert/strict";
import fc from "fast-check";
import { latin1 } from "../../src/base/latin1.ts";
import { bytes } from "../../src/client/rpc/bytes.ts";
import type { CallEngine } from "../../src/client/rpc/call-engine.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { Errors } from "../../src/wire/errors.ts";
import { Code, isError, RpcError } from "../../src/wire/status.ts";
import {
  type Access,
  anyFile,
  assertBetween,
  assertSameAccess,
  ENVIRONMENT,
  expectedAccess,
  ROOT_PASSWORD,
} from "./access-files.ts";
import { type LiveSetup, runLive } from "./live-etcdctl.ts";
import { SEED } from "./seed.ts";

/** The lowest cost keeps the tests short. */
export const CHEAP_BCRYPT = "--bcrypt-cost=4";
const QUOTAS = { key: bytes("quorate.io/quotas/"), rangeEnd: bytes("quorate.io/quotas0") };

export class AccessCluster {
  readonly client: Client;
  readonly #endpoints: readonly string[];

  constructor(endpoints: readonly string[]) {
    this.#endpoints = endpoints;
    this.client = new Client({ endpoints, username: "root", password: ROOT_PASSWORD });
  }

  /** Runs as root, unless `words` has another `--user`. */
  etcdctl(words: readonly string[], setup: LiveSetup = {}): ReturnType<typeof runLive> {
    const connection = [`--endpoints=${this.#endpoints}`, `--user=root:${ROOT_PASSWORD}`];
    const timeouts = ["--command-timeout=60s", "--dial-timeout=60s"];
    return runLive([...connection, ...timeouts, ...words], { environment: ENVIRONMENT, ...setup });
  }

  /** `afterWrite` runs after each request that changes something, and may throw to end the run. */
  async apply(
    text: string,
    flags: readonly string[] = [],
    afterWrite?: () => Promise<void>,
  ): Promise<{ code: number; out: string; err: string; writes: number; logins: number }> {
    const counts = { writes: 0, logins: 0 };
    const onOpen = (engine: CallEngine): void => {
      const unary = engine.unary.bind(engine);
      engine.unary = async (method, request, options) => {
        const isLogin = method.path.endsWith("/Authenticate");
        if (isLogin && Object(request).name !== "root") counts.logins++;
        const response = await unary(method, request, options);
        if (method.effect === "write" && !isLogin) {
          counts.writes++;
          await afterWrite?.();
        }
        return response;
      };
    };
    const result = await this.etcdctl(["apply", "-f-", "--yes", ...flags], { stdin: text, onOpen });
    assert.doesNotMatch(result.out + result.err, /secret-/);
    return { ...result, ...counts };
  }

  /** Returns undefined if authentication is disabled. */
  canLogIn(name: string, password: string): Promise<boolean | undefined> {
    return this.client.auth.authenticate({ name, password }, { token: "" }).then(
      () => true,
      (error) => (isError(error, Errors.AuthNotEnabled) ? undefined : false),
    );
  }

  async read(): Promise<Access> {
    const { auth, kv } = this.client;
    const users = (await auth.userList()).users.map(async (name) => [
      name,
      (await auth.userGet({ name })).roles,
    ]);
    const roles = (await auth.roleList()).roles.map(async (role) => [
      role,
      (await auth.roleGet({ role })).perm.map(({ permType, key, rangeEnd }) => ({
        type: permType,
        key: latin1(key),
        rangeEnd: latin1(rangeEnd),
      })),
    ]);
    const { kvs } = await kv.range(QUOTAS);
    return {
      isEnabled: (await this.canLogIn("root", ROOT_PASSWORD)) !== undefined,
      users: Object.fromEntries(await Promise.all(users)),
      roles: Object.fromEntries(await Promise.all(roles)),
      quotas: Object.fromEntries(
        kvs.map((one) => [latin1(one.key, QUOTAS.key.length), latin1(one.value)]),
      ),
    };
  }

  /**
   * Applies random files in sequence. Some runs are interrupted, and then repeated or followed by
   * the next file.
   */
  async checkRandomFiles(options: { hasQuotas: boolean; count: number }): Promise<void> {
    const anyRun = fc.record({
      file: anyFile(options),
      prune: fc.boolean(),
      failAt: fc.option(fc.nat(12), { freq: 2 }),
      isRepeated: fc.boolean(),
    });
    for (const run of fc.sample(anyRun, { seed: SEED, numRuns: options.count, unbiased: true })) {
      const { text, access, passwords } = run.file;
      const flags = ["-w=json", `--prune=${run.prune}`];
      const before = await this.read();
      const after = expectedAccess(before, access, run.prune);
      const seen: Access[] = [];
      const observe = async (): Promise<void> => {
        if (seen.push(await this.read()) === run.failAt)
          throw new RpcError(Code.Unavailable, "cut");
      };
      let result = await this.apply(text, flags, observe);
      const isCut = result.err.includes("cut.");
      if (isCut) assert.equal(JSON.parse(result.out).result, "incomplete");
      if (isCut && run.isRepeated) result = await this.apply(text, flags, observe);
      for (const now of seen) assertBetween(now, before, after);
      if (isCut && !run.isRepeated) continue;
      assert.equal(result.code, 0, `${result.err}\n${text}`);
      assertSameAccess(await this.read(), after);
      for (const [name, password] of access.isEnabled ? Object.entries(passwords) : [])
        assert.equal(await this.canLogIn(name, password), true, name);

      const exported = await this.etcdctl(["auth", "export"]);
      for (const again of [
        await this.apply(text, flags),
        await this.apply(exported.out, ["-w=json", "--prune"]),
      ]) {
        assert.equal(again.code, 0, again.err);
        const { result, changed, changes } = JSON.parse(again.out);
        assert.deepEqual([result, changed, changes, again.writes], ["no-changes", false, [], 0]);
      }
    }
  }
}
