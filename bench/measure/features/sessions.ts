// The features whose cost depends on the number of leases, watchers, lock waiters or roles.

import assert from "node:assert/strict";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import type { Client } from "../../../src/client/rpc/client.ts";
import { unaryMethod } from "../../../src/client/rpc/methods.ts";
import { PermissionType } from "../../../src/wire/generated/messages/auth.ts";
import * as election from "../../../src/wire/generated/messages/v3election.ts";
import * as lock from "../../../src/wire/generated/messages/v3lock.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { type Dataset, type ServerFeature, WRITE } from "./feature.ts";
import { each, keyFor, openWatchers, PREFIX, under, valueFor, watchEvents } from "./requests.ts";

function leaseOf(n: number): bigint {
  return BigInt(n + 1);
}

const grantLeases: Dataset["fill"] = async ({ side: { member }, size }) => {
  const { lease } = member.client;
  await each(size, (n) => lease.leaseGrant({ id: leaseOf(n), ttl: 3600 }), 200);
  return () => each(size, (n) => lease.leaseRevoke({ id: leaseOf(n) }), 200);
};

const RENEWALS: ServerFeature = {
  via: "gRPC",
  name: "Renew N leases",
  run: async ({ client }, { size }) => {
    const stream = await client.lease.leaseKeepAlive();
    try {
      // In one burst, as from etcd's client. Its proxy forwards renewals only twice a second.
      for (let n = 0; n < size; n++) stream.send({ id: leaseOf(n) });
      for (let n = 0; n < size; n++) assert.ok((await stream.next())!.ttl > 0);
    } finally {
      stream.cancel();
    }
  },
};

export const LEASES: Dataset = {
  name: "leases",
  size: 1000,
  fill: grantLeases,
  features: [
    { via: "gRPC", name: "List N leases", run: ({ client }) => client.lease.leaseLeases() },
    {
      via: "gRPC",
      name: "Time to live of N/2 of N leases",
      run: ({ client }, { size }) =>
        each(size / 2, (n) => client.lease.leaseTimeToLive({ id: leaseOf(n), keys: true })),
    },
    RENEWALS,
    { ...RENEWALS, via: "grpc-proxy" },
    {
      ...WRITE,
      name: "Grant and revoke N/4 leases beside N",
      run: ({ client: { lease } }, { size }) =>
        each(size / 4, async () => lease.leaseRevoke(await lease.leaseGrant({ ttl: 60 }))),
    },
    {
      via: "etcdctl",
      name: "lease list of N leases",
      command: ({ side }) => side.etcdctl("lease", "list"),
    },
  ],
};

const LOCK = unaryMethod(
  Paths.Lock.Lock,
  "write",
  lock.LockRequest_DESCRIPTOR,
  lock.LockResponse_DESCRIPTOR,
);
const UNLOCK = unaryMethod(
  Paths.Lock.Unlock,
  "write",
  lock.UnlockRequest_DESCRIPTOR,
  lock.UnlockResponse_DESCRIPTOR,
);
const CAMPAIGN = unaryMethod(
  Paths.Election.Campaign,
  "write",
  election.CampaignRequest_DESCRIPTOR,
  election.CampaignResponse_DESCRIPTOR,
);
const RESIGN = unaryMethod(
  Paths.Election.Resign,
  "write",
  election.ResignRequest_DESCRIPTOR,
  election.ResignResponse_DESCRIPTOR,
);

export const WAITERS: Dataset = {
  name: "waiters",
  size: 30,
  fill: grantLeases,
  features: [
    {
      ...WRITE,
      name: "N waiters take a lock in turn",
      run: ({ client: { engine } }, { size }) => {
        const take = async (n: number): Promise<unknown> => {
          const { key } = await engine.unary(LOCK, { name: bytes(PREFIX), lease: leaseOf(n) });
          return engine.unary(UNLOCK, { key });
        };
        return each(size, take, size);
      },
    },
    {
      ...WRITE,
      name: "N candidates lead in turn",
      run: ({ client: { engine } }, { size }) => {
        const lead = async (n: number): Promise<unknown> => {
          const request = { name: bytes(PREFIX), lease: leaseOf(n), value: valueFor(n) };
          return engine.unary(RESIGN, { leader: (await engine.unary(CAMPAIGN, request)).leader! });
        };
        return each(size, lead, size);
      },
    },
  ],
};

function prefixWatchers(count: number, parent: string): ReturnType<typeof under>[] {
  return Array.from({ length: count }, (_, n) => under(`${parent}${n}/`));
}

const FAN_OUT: ServerFeature = {
  ...WRITE,
  name: "20 puts to a key with N/4 watchers",
  run: ({ client }, { size }) => {
    const key = bytes("/popular");
    const change = () => each(20, (n) => client.kv.put({ key, value: valueFor(n) }), 1);
    return watchEvents(client, Array(size / 4).fill({ key }), 5 * size, change);
  },
};

export const WATCHERS: Dataset = {
  name: "watchers",
  size: 2000,
  fill: async ({ side: { member }, size }) => {
    const watchers = await openWatchers(member.client, prefixWatchers(size, `${PREFIX}idle-`));
    return async () => watchers.close();
  },
  features: [
    {
      ...WRITE,
      name: "N/4 puts beside N prefix watchers",
      run: ({ client }, { size }) =>
        each(size / 4, (n) => client.kv.put({ key: keyFor(n), value: valueFor(n) })),
    },
    {
      ...WRITE,
      name: "Create and cancel N/2 prefix watchers",
      run: ({ client }, { size }) => watchEvents(client, prefixWatchers(size / 2, PREFIX), 0),
    },
    FAN_OUT,
    { ...FAN_OUT, via: "grpc-proxy" },
  ],
};

function permissionOf(n: number): Parameters<Client["auth"]["roleGrantPermission"]>[0]["perm"] {
  return { ...under(`${PREFIX}${n}/`), permType: PermissionType.READWRITE };
}

/** Gives each of `count` users a role of its own, with one permission. */
function addRoles({ auth }: Client, count: number): Promise<void> {
  return each(count, async (n) => {
    const name = `tenant-${n}`;
    await auth.roleAdd({ name });
    await auth.roleGrantPermission({ name, perm: permissionOf(n) });
    await auth.userGrantRole({ user: name, role: name });
  });
}

function roles(size: number, isQuorateOnly: boolean): Dataset {
  const write = { ...WRITE, isQuorateOnly };
  return {
    name: isQuorateOnly ? "many-roles" : "roles",
    size,
    fill: async ({ side: { member }, size }) => {
      const { auth } = member.client;
      await each(size, (n) => auth.userAdd({ name: `tenant-${n}`, options: { noPassword: true } }));
      return () => each(size, (n) => auth.userDelete({ name: `tenant-${n}` }));
    },
    features: [
      {
        ...write,
        name: "Delete the roles of N users",
        prepare: ({ side, size }) => addRoles(side.member.client, size),
        run: ({ client }, { size }) =>
          each(size, (n) => client.auth.roleDelete({ role: `tenant-${n}` })),
      },
      {
        ...write,
        name: "Grant N permissions to one role",
        run: async ({ client: { auth } }, { size }) => {
          await auth.roleAdd({ name: "wide" });
          await auth.userGrantRole({ user: "tenant-0", role: "wide" });
          await each(size, (n) =>
            auth.roleGrantPermission({ name: "wide", perm: permissionOf(n) }),
          );
          await auth.roleDelete({ role: "wide" });
        },
      },
    ],
  };
}

/** etcd rereads all users for each change, so it takes part only in the smaller of these. */
export const ROLES: readonly Dataset[] = [roles(20, false), roles(200, true)];
