// Calls the gRPC services of a simulated member, without a transport. See `TestCluster.api`.

import assert from "node:assert/strict";
import type { FullMember } from "../../src/additions/member.ts";
import type { Api } from "../../src/api/api.ts";
import type { MethodTable, StreamHandler } from "../../src/wire/rpc.ts";
import { type FakeStream, FakeUnary } from "../support/fake-call.ts";
import type { SimNode } from "./cluster/sim-node.ts";
import type { SimWorld } from "./world.ts";

const TIMEOUT_MS = 60_000;
const NO_BYTES: Uint8Array = new Uint8Array(0);

/** Belongs to one process of the member. After a restart, get a new one. */
export class MemberApi {
  readonly world: SimWorld;
  readonly member: FullMember;
  readonly methods: MethodTable;
  readonly health: Api["health"];

  constructor(world: SimWorld, { number, member, api }: SimNode) {
    assert.ok(member !== undefined && api !== undefined, `member ${number} is not running`);
    this.world = world;
    this.member = member;
    this.methods = api.methods;
    this.health = api.health;
  }

  /** Starts a unary call. The caller must run the simulation until it completes. */
  call(path: string, request: Uint8Array = NO_BYTES, call: FakeUnary = new FakeUnary()): FakeUnary {
    const method = this.methods.get(path);
    assert.ok(method?.kind === "unary", path);
    method.handle(call, request, 0, request.length);
    return call;
  }

  /** Makes a unary call, and runs the simulation until it has succeeded or failed. */
  complete(
    path: string,
    request: Uint8Array = NO_BYTES,
    call: FakeUnary = new FakeUnary(),
  ): FakeUnary {
    this.call(path, request, call);
    assert.ok(
      this.world.runUntil(() => call.isDone, TIMEOUT_MS),
      `${path} did not complete`,
    );
    return call;
  }

  /** Makes a call that must succeed and returns the decoded response. */
  invoke<Response>(
    path: string,
    request: Uint8Array,
    decode: (bytes: Uint8Array) => Response,
  ): Response {
    const call = this.complete(path, request);
    assert.ok(call.response !== undefined, call.error?.message);
    return decode(call.response);
  }

  /** Makes a call that must fail and returns the text of its error. */
  invokeForError(path: string, request: Uint8Array): string {
    const call = this.complete(path, request);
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
