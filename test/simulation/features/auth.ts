// Authentication for a `TestCluster`, and helpers that call a member as a given user.

import assert from "node:assert/strict";
import { PermissionType } from "../../../src/wire/generated/messages/auth.ts";
import {
  decodeAuthenticateResponse,
  encodeAuthEnableRequest,
  encodeAuthenticateRequest,
  encodeAuthRoleAddRequest,
  encodeAuthRoleGrantPermissionRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import {
  encodePutRequest,
  type PutRequestInit,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeWatchResponse,
  encodeWatchRequest,
  type WatchCreateRequestInit,
  type WatchResponse,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { FakeStream, FakeUnary } from "../../support/fake-call.ts";
import type { MemberApi } from "../member-api.ts";
import type { TestCluster } from "../test-cluster.ts";
import type { Feature } from "./feature.ts";

const { Auth, KV, Watch } = Paths;

export const bytes = (text: string): Uint8Array => Uint8Array.from(Buffer.from(text, "latin1"));

/** The empty string stands for an unauthenticated client. */
type UserName = string;

export class AuthFeature implements Feature {
  /** The number of the member that receives the calls. */
  via = 1;
  /** The contents of the log entries that m1's first process has applied since `setUp`. */
  readonly entries: Uint8Array[] = [];
  readonly #cluster: TestCluster;
  readonly #tokens = new Map<UserName, string>();

  constructor(cluster: TestCluster) {
    this.#cluster = cluster;
  }

  get served(): MemberApi {
    return this.#cluster.api(this.via);
  }

  /** Creates two users: root, and ann, who may read and write all keys that begin with "a". */
  setUp(): void {
    const { loopHooks } = this.served.member;
    const { apply } = loopHooks;
    loopHooks.apply = (entry) => {
      this.entries.push(entry.data.slice());
      return apply.call(loopHooks, entry);
    };
    this.addUser("root", "root-password");
    this.mustCall(
      "",
      Auth.UserGrantRole,
      encodeAuthUserGrantRoleRequest({ user: "root", role: "root" }),
    );
    this.addUser("ann", "ann-password", ["a", "b"]);
    this.mustCall("", Auth.AuthEnable, encodeAuthEnableRequest({}));
    this.logIn("root", "root-password");
    this.logIn("ann", "ann-password");
  }

  /** Adds a user with a role of the same name that may read and write [from, to). */
  addUser(name: UserName, password: string, range?: readonly [string, string], by = ""): void {
    this.mustCall(by, Auth.UserAdd, encodeAuthUserAddRequest({ name, password }));
    if (range === undefined) return;
    this.mustCall(by, Auth.RoleAdd, encodeAuthRoleAddRequest({ name }));
    this.permit(name, PermissionType.READWRITE, range, by);
    this.mustCall(
      by,
      Auth.UserGrantRole,
      encodeAuthUserGrantRoleRequest({ user: name, role: name }),
    );
  }

  /** Gives the role a permission for [from, to). */
  permit(
    name: string,
    permType: PermissionType,
    [from, to]: readonly [string, string],
    by = "root",
  ): void {
    const perm = { permType, key: bytes(from), rangeEnd: bytes(to) };
    this.mustCall(
      by,
      Auth.RoleGrantPermission,
      encodeAuthRoleGrantPermissionRequest({ name, perm }),
    );
  }

  /** Logs the user in for their later calls. Returns the token, or the error message. */
  logIn(name: UserName, password: string): string {
    const call = this.call("", Auth.Authenticate, encodeAuthenticateRequest({ name, password }));
    if (call.response === undefined) return call.error!.message;
    const { token } = decodeAuthenticateResponse(call.response);
    this.#tokens.set(name, token);
    return token;
  }

  /** Makes a call as the user and waits for it to complete. */
  call(user: UserName, path: string, request: Uint8Array = new Uint8Array(0)): FakeUnary {
    return this.served.complete(path, request, new FakeUnary(this.metadata(user)));
  }

  metadata(user: UserName): Readonly<Record<string, string>> {
    const token = this.#tokens.get(user);
    return token === undefined ? {} : { token };
  }

  /** Returns the error message, or "" if the call succeeds. */
  callForError(user: UserName, path: string, request?: Uint8Array): string {
    return this.call(user, path, request).error?.message ?? "";
  }

  mustCall(user: UserName, path: string, request?: Uint8Array): void {
    assert.equal(this.callForError(user, path, request), "", path);
  }

  put(user: UserName, key: string, options: PutRequestInit = {}): string {
    return this.callForError(user, KV.Put, encodePutRequest({ key: bytes(key), ...options }));
  }

  /** Creates a watcher on a new stream. */
  watch(
    user: UserName,
    create: WatchCreateRequestInit,
    metadata: Readonly<Record<string, string>> = this.metadata(user),
  ): OpenWatch {
    const responses: WatchResponse[] = [];
    const call = new FakeStream(
      (message) => responses.push(decodeWatchResponse(message.slice())),
      metadata,
    );
    const request = encodeWatchRequest({ createRequest: create });
    this.served.open(Watch.Watch, call).onMessage(request, 0, request.length);
    this.run(100);
    return { call, responses };
  }

  run(ms: number): void {
    this.#cluster.world.runFor(ms);
  }
}

interface OpenWatch {
  readonly call: FakeStream;
  readonly responses: WatchResponse[];
}
