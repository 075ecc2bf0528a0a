// A single simulated member with its API, for tests that call gRPC services.

import assert from "node:assert/strict";
import { Api } from "../../../src/api/api.ts";
import { type Logger, silentLogger } from "../../../src/base/log.ts";
import type { Io } from "../../../src/io/io.ts";
import { createMember } from "../../../src/server/bootstrap/create-member.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import type { MethodTable, StreamHandler } from "../../../src/wire/rpc.ts";
import { memberOptions } from "../member-options.ts";
import { SimHasher } from "../sim-hasher.ts";
import { SimWorld } from "../world.ts";
import { type FakeStream, FakeUnary } from "../../support/fake-call.ts";

const TIMEOUT_MS = 60_000;

/** A member and its methods. Call `start` before using it. */
export class ServedMember {
  readonly member: Member;
  readonly methods: MethodTable;
  readonly #world: SimWorld;
  #isReady = false;

  constructor(world: SimWorld, io: Io, options: MemberOptions, log: Logger = silentLogger) {
    this.#world = world;
    this.member = createMember({
      io,
      log,
      options,
      hasher: new SimHasher(io.clock),
      onFatal: (error) => assert.fail(error),
      flushResponses: () => {},
      onReady: () => {
        this.#isReady = true;
      },
    });
    this.methods = new Api(this.member, silentLogger).methods;
  }

  /**
   * Starts the member and waits until it is ready. Calls `observe` before each simulation event.
   */
  start(observe: () => void = () => {}): this {
    this.member.start();
    const isReady = (): boolean => {
      observe();
      return this.#isReady;
    };
    assert.ok(this.#world.runUntil(isReady, TIMEOUT_MS), "the member did not become ready");
    return this;
  }

  /** Starts a unary call. The caller must run the simulation until it completes. */
  call(path: string, request: Uint8Array, call: FakeUnary = new FakeUnary()): FakeUnary {
    const method = this.methods.get(path);
    assert.ok(method?.kind === "unary", path);
    method.handle(call, request, 0, request.length);
    return call;
  }

  /** Makes a call that must succeed and returns the decoded response. */
  invoke<Response>(
    path: string,
    request: Uint8Array,
    decode: (bytes: Uint8Array) => Response,
  ): Response {
    const call = this.call(path, request);
    this.#world.runUntil(() => call.isDone, TIMEOUT_MS);
    assert.ok(call.response !== undefined, call.error?.message ?? `${path} did not respond`);
    return decode(call.response);
  }

  /** Makes a call that must fail and returns the text of its error. */
  invokeForError(path: string, request: Uint8Array): string {
    const call = this.call(path, request);
    this.#world.runUntil(() => call.isDone, TIMEOUT_MS);
    assert.ok(call.error !== undefined, `${path} did not fail`);
    return `${call.error.code} ${call.error.message}`;
  }

  /** Opens a bidirectional stream. */
  open(path: string, call: FakeStream): StreamHandler {
    const method = this.methods.get(path);
    assert.ok(method?.kind === "bidi-stream", path);
    return method.open(call);
  }

  /** Calls a server-streaming method. */
  callServerStream(path: string, request: Uint8Array, call: FakeStream): { onCancel(): void } {
    const method = this.methods.get(path);
    assert.ok(method?.kind === "server-stream", path);
    return method.handle(call, request, 0, request.length);
  }
}

/** Returns a running member in its own world. */
export function startServedMember(
  overrides: Partial<MemberOptions> = {},
  seed = 1,
  log: Logger = silentLogger,
): ServedMember & { world: SimWorld } {
  const world = new SimWorld(seed);
  const member = new ServedMember(world, world.machine(1n).start(), memberOptions(overrides), log);
  return Object.assign(member.start(), { world });
}
