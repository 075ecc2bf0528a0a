// etcdctl's commands: their names, one-line descriptions and lazily imported implementations.

import type { Command } from "../../cli/command.ts";
import { FlagSet } from "../../cli/flag-set.ts";
import type { CtlSession } from "./session/ctl-session.ts";

export const kv: readonly Command<CtlSession>[] = [
  {
    name: "get",
    arguments: "[options] <key> [range_end]",
    short: "Gets a key or a range of keys",
    group: "kv",
    load: async () => (await import("./commands/kv.ts")).getCommand,
  },
  {
    name: "ls",
    arguments: "[options] [prefix]",
    short: "Lists one level of keys, like a directory",
    group: "kv",
    // Keep the suggestions for misspelled commands the same as etcd's.
    ...{ suggestionDistance: 1, needsFullName: true },
    load: async () => (await import("./commands/kv.ts")).lsCommand,
  },
  {
    name: "put",
    arguments: "[options] <key> <value> (<value> can also be given from stdin)",
    short: "Puts a key",
    group: "kv",
    load: async () => (await import("./commands/kv.ts")).putCommand,
  },
  {
    name: "del",
    arguments: "[options] <key> [range_end]",
    short: "Deletes a key or a range of keys [key, range_end)",
    group: "kv",
    load: async () => (await import("./commands/kv.ts")).delCommand,
  },
  {
    name: "txn",
    arguments: "[options]",
    short: "Makes several requests as one transaction",
    group: "kv",
    load: async () => (await import("./commands/txn.ts")).body,
  },
  {
    name: "compaction",
    arguments: "[options] <revision>",
    short: "Deletes the history of all keys before a revision",
    group: "kv",
    aliases: ["compact"],
    load: async () => (await import("./commands/kv.ts")).compactionCommand,
  },
];

export const version: Command<CtlSession> = {
  name: "version",
  short: "Prints the version of etcdctl",
  group: "util",
  load: async () => (await import("./commands/util.ts")).versionCommand,
};

// Watches, leases, locks and elections.

export const watch: Command<CtlSession> = {
  name: "watch",
  arguments: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
  short: "Watches keys or prefixes for changes",
  group: "kv",
  load: async () => (await import("./commands/watch.ts")).body,
};

export const lease: Command<CtlSession> = {
  name: "lease",
  short: "Leases",
  listed: "Leases; see `etcdctl lease --help`",
  group: "kv",
  commands: [
    {
      name: "grant",
      arguments: "<ttl>",
      short: "Creates a lease",
      load: async () => (await import("./commands/lease.ts")).leaseGrant,
    },
    {
      name: "keep-alive",
      arguments: "[options] <leaseID>",
      short: "Keeps a lease alive",
      load: async () => (await import("./commands/lease.ts")).leaseKeepAlive,
    },
    {
      name: "list",
      short: "Lists the leases",
      load: async () => (await import("./commands/lease.ts")).leaseList,
    },
    {
      name: "revoke",
      arguments: "<leaseID>",
      short: "Ends a lease and deletes its keys",
      load: async () => (await import("./commands/lease.ts")).leaseRevoke,
    },
    {
      name: "timetolive",
      arguments: "<leaseID> [options]",
      short: "Shows the remaining time of a lease, and its keys",
      load: async () => (await import("./commands/lease.ts")).leaseTimeToLive,
    },
  ],
};

export const lock: Command<CtlSession> = {
  name: "lock",
  arguments: "<lockname> [exec-command arg1 arg2 ...]",
  short: "Acquires a named lock",
  group: "concurrency",
  load: async () => (await import("./commands/lock.ts")).lockCommand,
};

export const elect: Command<CtlSession> = {
  name: "elect",
  arguments: "<election-name> [proposal]",
  short: "Watches or takes part in an election",
  group: "concurrency",
  load: async () => (await import("./commands/lock.ts")).electCommand,
};

// Cluster maintenance.

export const alarm: Command<CtlSession> = {
  name: "alarm",
  short: "Alarms",
  listed: "Alarms; see `etcdctl alarm --help`",
  group: "cluster",
  commands: [
    {
      name: "disarm",
      short: "Disarms all alarms",
      load: async () => (await import("./commands/maintenance.ts")).alarmDisarm,
    },
    {
      name: "list",
      short: "Lists the alarms",
      load: async () => (await import("./commands/maintenance.ts")).alarmList,
    },
  ],
};

export const defrag: Command<CtlSession> = {
  name: "defrag",
  short: "Returns unused space of the members' databases to the disk",
  group: "cluster",
  load: async () => (await import("./commands/maintenance.ts")).defragCommand,
};

const endpointCommands: Command<CtlSession> = {
  name: "endpoint",
  short: "Health and status of the endpoints",
  listed: "Health and status of the endpoints; see `etcdctl endpoint --help`",
  group: "cluster",
  commands: [
    {
      name: "hashkv",
      short: "Prints the checksum of each endpoint's key history",
      load: async () => (await import("./commands/endpoint.ts")).endpointHashKv,
    },
    {
      name: "health",
      short: "Checks whether each endpoint is healthy",
      load: async () => (await import("./commands/endpoint.ts")).endpointHealth,
    },
    {
      name: "status",
      short: "Prints the state of each endpoint's member",
      load: async () => (await import("./commands/endpoint.ts")).endpointStatus,
    },
  ],
};

/** Returns a fresh `endpoint` command, because its flags hold the values of one command line. */
export function endpoint(): Command<CtlSession> {
  const flags = new FlagSet();
  flags.boolean("cluster", false, "use all members of the cluster instead of the endpoints");
  return { ...endpointCommands, persistent: flags };
}

export const moveLeader: Command<CtlSession> = {
  name: "move-leader",
  arguments: "<transferee-member-id>",
  short: "Hands leadership to another member",
  group: "cluster",
  load: async () => (await import("./commands/maintenance.ts")).moveLeaderCommand,
};

export const member: Command<CtlSession> = {
  name: "member",
  short: "Members of the cluster",
  listed: "Members of the cluster; see `etcdctl member --help`",
  group: "cluster",
  commands: [
    {
      name: "add",
      arguments: "<memberName> [options]",
      short: "Adds a member",
      load: async () => (await import("./commands/member.ts")).memberAdd,
    },
    {
      name: "list",
      short: "Lists the members",
      load: async () => (await import("./commands/member.ts")).memberList,
    },
    {
      name: "promote",
      arguments: "<memberID>",
      short: "Turns a learner into a voting member",
      load: async () => (await import("./commands/member.ts")).memberPromote,
    },
    {
      name: "remove",
      arguments: "<memberID>",
      short: "Removes a member",
      load: async () => (await import("./commands/member.ts")).memberRemove,
    },
    {
      name: "update",
      arguments: "<memberID> [options]",
      short: "Changes the peer URLs of a member",
      load: async () => (await import("./commands/member.ts")).memberUpdate,
    },
  ],
};

export const snapshot: Command<CtlSession> = {
  name: "snapshot",
  short: "Backups of a member",
  listed: "Backups of a member; see `etcdctl snapshot --help`",
  group: "cluster",
  commands: [
    {
      name: "save",
      arguments: "<filename>",
      short: "Saves the database of a member to a file",
      load: async () => (await import("./commands/snapshot.ts")).snapshotSave,
    },
    {
      name: "restore",
      arguments: "<filename> [options]",
      short: "Older spelling of `etcdutl snapshot restore`",
      hidden: true,
      needsFullName: true,
      load: async () => (await import("./commands/snapshot.ts")).snapshotRestore(),
    },
    {
      name: "status",
      arguments: "<filename>",
      short: "Older spelling of `etcdutl snapshot status`",
      hidden: true,
      needsFullName: true,
      load: async () => (await import("./commands/snapshot.ts")).snapshotStatus(),
    },
  ],
};

export const downgrade: Command<CtlSession> = {
  name: "downgrade",
  short: "Downgrade of the cluster",
  listed: "Downgrade of the cluster; see `etcdctl downgrade --help`",
  group: "cluster",
  commands: [
    {
      name: "cancel",
      short: "Cancels a downgrade that has begun",
      load: async () => (await import("./commands/maintenance.ts")).downgradeCancel,
    },
    {
      name: "enable",
      arguments: "<TARGET_VERSION>",
      short: "Begins a downgrade",
      load: async () => (await import("./commands/maintenance.ts")).downgradeEnable,
    },
    {
      name: "validate",
      arguments: "<TARGET_VERSION>",
      short: "Checks whether a downgrade is possible",
      load: async () => (await import("./commands/maintenance.ts")).downgradeValidate,
    },
  ],
};

// Authentication, users and roles.

export const auth: Command<CtlSession> = {
  name: "auth",
  short: "Authentication of the cluster",
  listed: "Authentication of the cluster; see `etcdctl auth --help`",
  group: "auth",
  commands: [
    {
      name: "can",
      needsFullName: true,
      arguments: "<user name> <method> [key] [endkey]",
      short: "Tells whether a user may do something, and why",
      load: async () => (await import("./commands/auth.ts")).authCan,
    },
    {
      name: "disable",
      short: "Turns authentication off",
      load: async () => (await import("./commands/auth.ts")).authDisable,
    },
    {
      name: "enable",
      short: "Turns authentication on",
      load: async () => (await import("./commands/auth.ts")).authEnable,
    },
    {
      name: "status",
      short: "Tells whether authentication is on",
      load: async () => (await import("./commands/auth.ts")).authStatus,
    },
  ],
};

export const user: Command<CtlSession> = {
  name: "user",
  short: "Users",
  listed: "Users; see `etcdctl user --help`",
  group: "auth",
  commands: [
    {
      name: "add",
      arguments: "<user name or user:password> [options]",
      short: "Adds a user",
      load: async () => (await import("./commands/user.ts")).userAdd,
    },
    {
      name: "delete",
      arguments: "<user name>",
      short: "Deletes a user",
      load: async () => (await import("./commands/user.ts")).userDelete,
    },
    {
      name: "get",
      arguments: "<user name> [options]",
      short: "Shows the roles of a user",
      load: async () => (await import("./commands/user.ts")).userGet,
    },
    {
      name: "grant-role",
      arguments: "<user name> <role name>",
      short: "Gives a user a role",
      load: async () => (await import("./commands/user.ts")).userGrantRole,
    },
    {
      name: "list",
      short: "Lists the users",
      load: async () => (await import("./commands/user.ts")).userList,
    },
    {
      name: "passwd",
      arguments: "<user name> [options]",
      short: "Changes the password of a user",
      load: async () => (await import("./commands/user.ts")).userPasswd,
    },
    {
      name: "revoke-role",
      arguments: "<user name> <role name>",
      short: "Takes a role from a user",
      load: async () => (await import("./commands/user.ts")).userRevokeRole,
    },
  ],
};

export const role: Command<CtlSession> = {
  name: "role",
  short: "Roles and their permissions",
  listed: "Roles and their permissions; see `etcdctl role --help`",
  group: "auth",
  commands: [
    {
      name: "add",
      arguments: "<role name>",
      short: "Adds a role",
      load: async () => (await import("./commands/role.ts")).roleAdd,
    },
    {
      name: "delete",
      arguments: "<role name>",
      short: "Deletes a role",
      load: async () => (await import("./commands/role.ts")).roleDelete,
    },
    {
      name: "get",
      arguments: "<role name>",
      short: "Shows the permissions of a role",
      load: async () => (await import("./commands/role.ts")).roleGet,
    },
    {
      name: "grant-permission",
      arguments: "[options] <role name> <permission type> <key> [endkey]",
      short: "Lets a role read or write keys",
      load: async () => (await import("./commands/role.ts")).roleGrantPermission,
    },
    {
      name: "list",
      short: "Lists the roles",
      load: async () => (await import("./commands/role.ts")).roleList,
    },
    {
      name: "revoke-permission",
      arguments: "<role name> <key> [endkey]",
      short: "Takes a permission from a role",
      load: async () => (await import("./commands/role.ts")).roleRevokePermission,
    },
  ],
};

// Utilities.

export const makeMirror: Command<CtlSession> = {
  name: "make-mirror",
  arguments: "[options] <destination>",
  short: "Mirrors keys to another cluster",
  group: "util",
  load: async () => (await import("./commands/make-mirror.ts")).body,
};

export const check: Command<CtlSession> = {
  name: "check",
  short: "Performance of the cluster under a load",
  listed: "Performance of the cluster under a load; see `etcdctl check --help`",
  group: "util",
  commands: [
    {
      name: "datascale",
      arguments: "[options]",
      short: "Measures the memory that a load takes",
      load: async () => (await import("./commands/check.ts")).checkDatascaleCommand,
    },
    {
      name: "perf",
      arguments: "[options]",
      short: "Measures throughput and latency under a load",
      load: async () => (await import("./commands/check.ts")).checkPerfCommand,
    },
  ],
};

export const completion: Command<CtlSession> = {
  name: "completion",
  arguments: "[bash|zsh|fish|powershell]",
  short: "Prints a script that completes commands in a shell",
  group: "util",
  withoutFlagsInUsage: true,
  load: async () => (await import("./commands/util.ts")).completionCommand,
};

export const options: Command<CtlSession> = {
  name: "options",
  short: "Lists the flags of all commands",
  group: "util",
  load: async () => (await import("./commands/util.ts")).body,
};

// Quorate's own commands.

const quota: readonly Command<CtlSession>[] = [
  {
    name: "list",
    short: "Shows the quotas of prefixes and how much of them is used",
    load: async () => (await import("./commands/admin/quota.ts")).quotaList,
  },
  {
    name: "set",
    arguments: "<prefix> <bytes[:keys]>",
    short: "Limits the size or the number of keys below a prefix",
    load: async () => (await import("./commands/admin/quota.ts")).quotaSet,
  },
  {
    name: "remove",
    arguments: "<prefix>",
    short: "Removes the quota of a prefix",
    load: async () => (await import("./commands/admin/quota.ts")).quotaRemove,
  },
];

const throttle: readonly Command<CtlSession>[] = [
  {
    name: "add",
    arguments: "<selector>... (--rate <writes per second> | --block)",
    short: "Limits or blocks a client's writes on all members",
    load: async () => (await import("./commands/admin/throttle.ts")).throttleAdd,
  },
  {
    name: "list",
    short: "Lists the active throttles",
    load: async () => (await import("./commands/admin/throttle.ts")).throttleList,
  },
  {
    name: "remove",
    arguments: "<selector>...",
    short: "Removes a throttle before it expires",
    load: async () => (await import("./commands/admin/throttle.ts")).throttleRemove,
  },
];

/** Keeps our commands from changing etcd's abbreviations and "Did you mean" suggestions. */
const ours = { group: "quorate", suggestionDistance: 1, needsFullName: true };

export const quorateCommands: readonly Command<CtlSession>[] = [
  {
    name: "status",
    short: "Checks the health of the cluster and suggests fixes",
    ...ours,
    load: async () => (await import("./commands/admin/status.ts")).statusCommand,
  },
  {
    name: "runbook",
    arguments: "[name]",
    short: "Prints a runbook, or lists all runbooks",
    ...ours,
    load: async () => (await import("./commands/runbook.ts")).runbookCommand,
  },
  {
    name: "du",
    arguments: "[prefix]",
    short: "Shows the size of each prefix, and why it grows",
    ...ours,
    load: async () => (await import("./commands/admin/du.ts")).duCommand,
  },
  {
    name: "top",
    arguments: "[prefix]",
    short: "Shows live which prefixes and clients change the store most",
    ...ours,
    load: async () => (await import("./commands/admin/top.ts")).topCommand,
  },
  {
    name: "writers",
    short: "Shows which clients write most",
    ...ours,
    load: async () => (await import("./commands/admin/writers.ts")).writersCommand,
  },
  {
    name: "forecast",
    short: "Predicts when the database reaches its quota",
    ...ours,
    load: async () => (await import("./commands/admin/maintenance.ts")).forecastCommand,
  },
  {
    name: "quota",
    short: "Quotas of prefixes",
    listed: "Quotas of prefixes; see `etcdctl quota --help`",
    ...ours,
    commands: quota,
  },
  {
    name: "throttle",
    short: "Write rate limits for clients",
    listed: "Write rate limits for clients; see `etcdctl throttle --help`",
    ...ours,
    commands: throttle,
  },
  {
    name: "auto-maintenance",
    short: "Shows what auto-maintenance has done, and why",
    ...ours,
    load: async () => (await import("./commands/admin/maintenance.ts")).autoMaintenanceCommand,
  },
  {
    name: "reclaim",
    short: "Frees space after a NOSPACE alarm by discarding history",
    ...ours,
    load: async () => (await import("./commands/admin/reclaim.ts")).reclaimCommand,
  },
];
