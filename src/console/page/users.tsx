// The users page: a read-only list of the users, their roles, and the roles' permissions.

import { decodeKey, type Permission } from "../messages.ts";
import { formatRange } from "../value-text.ts";
import { call } from "./api.ts";
import { AsOf, Card, type Column, PageHeader, QueryResult, Table } from "./components.tsx";
import { usePolling } from "./queries.ts";

interface User {
  readonly name: string;
  readonly roles?: readonly string[];
}

interface Role {
  readonly name: string;
  readonly perm?: readonly Permission[];
}

const ACCESS_TEXTS = { READ: "read", WRITE: "write", READWRITE: "read and write" };
/** The API needs one request for each user and each role, so the page polls rarely. */
const POLL_MS = 300_000;
const MAX_LISTED_NAMES = 200;

async function load(abort: AbortSignal) {
  const { enabled } = await call<{ enabled?: boolean }>("auth/status", {}, abort);
  const { users: userNames = [] } = await call<{ users?: string[] }>("auth/user/list", {}, abort);
  const { roles: roleNames = [] } = await call<{ roles?: string[] }>("auth/role/list", {}, abort);
  const details = <T,>(names: string[], method: string, field: string) =>
    Promise.all(
      names
        .slice(0, MAX_LISTED_NAMES)
        .map(async (name) => ({ ...(await call<T>(method, { [field]: name }, abort)), name })),
    );
  return {
    enabled,
    userCount: userNames.length,
    roleCount: roleNames.length,
    users: await details<User>(userNames, "auth/user/get", "name"),
    roles: await details<Role>(roleNames, "auth/role/get", "role"),
  };
}

const USER_COLUMNS: readonly Column<User>[] = [
  { title: "User", class: "wrap", render: ({ name }) => <strong>{name}</strong> },
  { title: "Roles", class: "wrap", render: ({ roles }) => roles?.join(", ") ?? "–" },
];

const ROLE_COLUMNS: readonly Column<Role>[] = [
  { title: "Role", class: "wrap", render: ({ name }) => <strong>{name}</strong> },
  {
    title: "Permissions",
    class: "wrap",
    render: ({ name, perm }) =>
      name === "root"
        ? "All keys, and administration"
        : (perm?.map(({ permType = "READ", key, range_end: end }) => (
            <div key={`${key} ${end}`}>
              <code>{formatRange(decodeKey(key), decodeKey(end))}</code>{" "}
              <span class="note">{ACCESS_TEXTS[permType]}</span>
            </div>
          )) ?? "–"),
  },
];

function cutOffText(count: number): string | undefined {
  return count > MAX_LISTED_NAMES ? `The first ${MAX_LISTED_NAMES} of ${count}` : undefined;
}

export function UsersPage() {
  const query = usePolling(load, { id: "users", intervalMs: POLL_MS });
  return (
    <>
      <PageHeader title="Users and roles">
        <AsOf unixMs={query.updatedMs} onRefresh={query.refresh} />
      </PageHeader>
      <QueryResult query={query}>
        {({ enabled, users, roles, userCount, roleCount }) => (
          <>
            <p class="note">
              Authentication is{" "}
              {enabled ? "enabled." : "disabled, so permissions are not enforced."}
            </p>
            <div class="columns">
              <Card title="Users" aside={cutOffText(userCount)}>
                <Table
                  label="Users"
                  columns={USER_COLUMNS}
                  rows={users}
                  rowKey={({ name }) => name}
                  empty="No users."
                />
              </Card>
              <Card title="Roles" aside={cutOffText(roleCount)}>
                <Table
                  label="Roles"
                  columns={ROLE_COLUMNS}
                  rows={roles}
                  rowKey={({ name }) => name}
                  empty="No roles."
                />
              </Card>
            </div>
          </>
        )}
      </QueryResult>
    </>
  );
}
