// A fixture that runs one member per test file and gives each test its own namespace.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before } from "node:test";
import { connect, type Etcd, type Store } from "../../../packages/client/src/index.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";

/** Must be called outside of tests. The fields are set when the first test begins. */
export function useMember(): MemberFixture {
  const member = new MemberFixture();
  before(() => member.start());
  after(() => member.stop());
  return member;
}

class MemberFixture {
  endpoint = "";
  etcd!: Etcd;
  #process!: MemberProcess;
  readonly #root = mkdtempSync(join(tmpdir(), "quorate-client-"));
  #namespaceCount = 0;

  async start(): Promise<void> {
    this.#process = await MemberProcess.start(
      OUR_ETCD,
      join(this.#root, "data"),
      await freePorts(),
    );
    this.endpoint = this.#process.endpoint;
    this.etcd = await connect(this.endpoint);
  }

  async stop(): Promise<void> {
    void this.etcd.close();
    await this.#process.stop();
    rmSync(this.#root, { recursive: true, force: true });
  }

  /** Returns an empty store. */
  newStore(): Store<string, string | Uint8Array> {
    return this.etcd.namespace(`test-${++this.#namespaceCount}/`);
  }
}
