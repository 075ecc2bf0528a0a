// etcdctl's commands: their names, one-line descriptions and lazily imported implementations.

import type { Command } from "../../cli/command.ts";
import { FlagSet } from "../../cli/flag-set.ts";
import type { CtlSession } from "./session/ctl-session.ts";

/**
 * Returns the top-level commands, in the order in which "Did you mean" suggestions list them. Each
 * call returns new objects, because flags hold the values of one command line.
 */
export function topLevelCommands(): Command<CtlSession>[] {
  const endpointFlags = new FlagSet();
  endpointFlags.boolean(
    "cluster",
    false,
    "use all members in the member list instead of --endpoints",
  );
  return [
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
      // etcd has no `ls`. See `quorateDefaults` for the purpose of these two settings.
      suggestionDistance: 1,
      noAbbreviation: true,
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
      short: "Runs several requests in one transaction",
      group: "kv",
      load: async () => (await import("./commands/txn.ts")).txnCommand,
    },
    {
      name: "compaction",
      arguments: "[options] <revision>",
      short: "Compacts the key history up to a revision",
      group: "kv",
      aliases: ["compact"],
      load: async () => (await import("./commands/kv.ts")).compactionCommand,
    },
    {
      name: "alarm",
      short: "Lists and disarms alarms",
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
    },
    {
      name: "defrag",
      short: "Defragments the members' databases",
      group: "cluster",
      load: async () => (await import("./commands/maintenance.ts")).defragCommand,
    },
    {
      name: "endpoint",
      short: "Queries individual endpoints",
      persistentFlags: endpointFlags,
      group: "cluster",
      commands: [
        {
          name: "hashkv",
          short: "Prints the hash of each endpoint's key history",
          load: async () => (await import("./commands/endpoint.ts")).endpointHashKv,
        },
        {
          name: "health",
          short: "Checks whether each endpoint is healthy",
          load: async () => (await import("./commands/endpoint.ts")).endpointHealth,
        },
        {
          name: "status",
          short: "Prints the status of each endpoint",
          load: async () => (await import("./commands/endpoint.ts")).endpointStatus,
        },
      ],
    },
    {
      name: "move-leader",
      arguments: "<memberName | memberID>",
      short: "Transfers leadership to another member",
      group: "cluster",
      load: async () => (await import("./commands/maintenance.ts")).moveLeaderCommand,
    },
    {
      name: "watch",
      arguments: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
      short: "Watches keys or prefixes for changes",
      group: "kv",
      load: async () => (await import("./commands/watch.ts")).watchCommand,
    },
    {
      name: "version",
      short: "Prints the version of etcdctl",
      group: "util",
      load: async () => (await import("./commands/util.ts")).versionCommand,
    },
    {
      name: "lease",
      short: "Manages leases",
      group: "kv",
      commands: [
        {
          name: "grant",
          arguments: "<ttl>",
          short: "Grants a lease",
          load: async () => (await import("./commands/lease.ts")).leaseGrant,
        },
        {
          name: "inspect",
          arguments: "[prefix]",
          short: "Shows who holds or waits for locks, who renews leases, and whose lease expired",
          noAbbreviation: true,
          load: async () => (await import("./commands/admin/lease-inspect.ts")).leaseInspect,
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
          short: "Revokes a lease and deletes its keys",
          load: async () => (await import("./commands/lease.ts")).leaseRevoke,
        },
        {
          name: "timetolive",
          arguments: "<leaseID> [options]",
          short: "Shows a lease's remaining TTL and attached keys",
          load: async () => (await import("./commands/lease.ts")).leaseTimeToLive,
        },
      ],
    },
    {
      name: "member",
      short: "Manages cluster membership",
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
          name: "ok-to-stop",
          arguments: "<memberName | memberID | --self> [options]",
          short: "Checks that the cluster keeps its quorum if a member stops now",
          noAbbreviation: true,
          load: async () => (await import("./commands/admin/ok-to-stop.ts")).okToStopCommand,
        },
        {
          name: "promote",
          arguments: "<memberName | memberID>",
          short: "Promotes a learner to a voting member",
          load: async () => (await import("./commands/member.ts")).memberPromote,
        },
        {
          name: "remove",
          arguments: "<memberName | memberID>",
          short: "Removes a member",
          load: async () => (await import("./commands/member.ts")).memberRemove,
        },
        {
          name: "replace",
          arguments: "<memberName | memberID> [options]",
          short: "Replaces a member that has lost its data",
          noAbbreviation: true,
          load: async () => (await import("./commands/member-replace.ts")).memberReplace,
        },
        {
          name: "update",
          arguments: "<memberName | memberID> [options]",
          short: "Updates a member's peer URLs",
          load: async () => (await import("./commands/member.ts")).memberUpdate,
        },
      ],
    },
    {
      name: "snapshot",
      short: "Manages snapshots",
      group: "cluster",
      commands: [
        {
          name: "save",
          arguments: "<filename>",
          short: "Saves a snapshot of a member's database to a file",
          load: async () => (await import("./commands/snapshot.ts")).snapshotSave,
        },
        {
          name: "restore",
          arguments: "<filename> [options]",
          short: "Deprecated alias for `etcdutl snapshot restore`",
          hidden: true,
          noAbbreviation: true,
          load: async () => (await import("./commands/snapshot.ts")).snapshotRestore(),
        },
        {
          name: "status",
          arguments: "<filename>",
          short: "Deprecated alias for `etcdutl snapshot status`",
          hidden: true,
          noAbbreviation: true,
          load: async () => (await import("./commands/snapshot.ts")).snapshotStatus(),
        },
      ],
    },
    ...quorateCommands,
    {
      name: "make-mirror",
      arguments: "[options] <destination>",
      short: "Mirrors keys to another cluster",
      group: "util",
      load: async () => (await import("./commands/make-mirror.ts")).makeMirrorCommand,
    },
    {
      name: "lock",
      arguments: "<lockname> [exec-command arg1 arg2 ...]",
      short: "Acquires a named lock",
      group: "concurrency",
      load: async () => (await import("./commands/lock.ts")).lockCommand,
    },
    {
      name: "elect",
      arguments: "<election-name> [proposal]",
      short: "Observes or campaigns in a leader election",
      group: "concurrency",
      load: async () => (await import("./commands/lock.ts")).electCommand,
    },
    {
      name: "auth",
      short: "Manages authentication",
      group: "auth",
      commands: [
        {
          name: "can",
          noAbbreviation: true,
          arguments: "<user name> <method> [key] [endkey]",
          short: "Checks whether a user is allowed to call a method",
          load: async () => (await import("./commands/auth.ts")).authCan,
        },
        {
          name: "disable",
          short: "Disables authentication",
          load: async () => (await import("./commands/auth.ts")).authDisable,
        },
        {
          name: "enable",
          short: "Enables authentication",
          load: async () => (await import("./commands/auth.ts")).authEnable,
        },
        {
          name: "export",
          noAbbreviation: true,
          short: "Prints the users, roles and quotas as a file for `etcdctl apply`",
          load: async () => (await import("./commands/access/export.ts")).authExport,
        },
        {
          name: "status",
          short: "Shows whether authentication is enabled",
          load: async () => (await import("./commands/auth.ts")).authStatus,
        },
      ],
    },
    {
      name: "user",
      short: "Manages users",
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
          short: "Shows a user's roles",
          load: async () => (await import("./commands/user.ts")).userGet,
        },
        {
          name: "grant-role",
          arguments: "<user name> <role name>",
          short: "Grants a role to a user",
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
          short: "Changes a user's password",
          load: async () => (await import("./commands/user.ts")).userPasswd,
        },
        {
          name: "revoke-role",
          arguments: "<user name> <role name>",
          short: "Revokes a role from a user",
          load: async () => (await import("./commands/user.ts")).userRevokeRole,
        },
      ],
    },
    {
      name: "role",
      short: "Manages roles and permissions",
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
          short: "Shows a role's permissions",
          load: async () => (await import("./commands/role.ts")).roleGet,
        },
        {
          name: "grant-permission",
          arguments: "[options] <role name> <permission type> <key> [endkey]",
          short: "Grants read or write permission on keys to a role",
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
          short: "Revokes a permission from a role",
          load: async () => (await import("./commands/role.ts")).roleRevokePermission,
        },
      ],
    },
    {
      name: "check",
      short: "Runs performance checks",
      group: "util",
      commands: [
        {
          name: "datascale",
          arguments: "[options]",
          short: "Measures a member's memory usage under a workload",
          load: async () => (await import("./commands/check.ts")).checkDatascaleCommand,
        },
        {
          name: "perf",
          arguments: "[options]",
          short: "Measures throughput and latency under a workload",
          load: async () => (await import("./commands/check.ts")).checkPerfCommand,
        },
      ],
    },
    {
      name: "completion",
      arguments: "[bash|zsh|fish|powershell]",
      short: "Generates a shell completion script",
      group: "util",
      omitFlagsInUsage: true,
      load: async () => (await import("./commands/util.ts")).completionCommand,
    },
    {
      name: "downgrade",
      short: "Manages cluster downgrades",
      group: "cluster",
      commands: [
        {
          name: "cancel",
          short: "Cancels a downgrade in progress",
          load: async () => (await import("./commands/maintenance.ts")).downgradeCancel,
        },
        {
          name: "enable",
          arguments: "<TARGET_VERSION>",
          short: "Starts a downgrade",
          load: async () => (await import("./commands/maintenance.ts")).downgradeEnable,
        },
        {
          name: "validate",
          arguments: "<TARGET_VERSION>",
          short: "Checks whether a downgrade is possible",
          load: async () => (await import("./commands/maintenance.ts")).downgradeValidate,
        },
      ],
    },
    {
      name: "options",
      short: "Lists the global flags",
      group: "util",
      load: async () => (await import("./commands/util.ts")).optionsCommand,
    },
  ];
}

// Quorate's own commands.

const quotaSubcommands: readonly Command<CtlSession>[] = [
  {
    name: "list",
    short: "Lists the prefix quotas and their usage",
    load: async () => (await import("./commands/admin/quota.ts")).quotaList,
  },
  {
    name: "set",
    arguments: "<prefix> <bytes[:keys]>",
    short: "Limits the total size or number of keys under a prefix",
    load: async () => (await import("./commands/admin/quota.ts")).quotaSet,
  },
  {
    name: "remove",
    arguments: "<prefix>",
    short: "Removes a prefix quota",
    load: async () => (await import("./commands/admin/quota.ts")).quotaRemove,
  },
];

const throttleSubcommands: readonly Command<CtlSession>[] = [
  {
    name: "add",
    arguments: "<condition>... <limit flag>...",
    short: "Limits or blocks a client's writes or reads on all members",
    load: async () => (await import("./commands/admin/throttle.ts")).throttleAdd,
  },
  {
    name: "list",
    short: "Lists the active throttles",
    load: async () => (await import("./commands/admin/throttle.ts")).throttleList,
  },
  {
    name: "remove",
    arguments: "<condition>...",
    short: "Removes a throttle before it expires",
    load: async () => (await import("./commands/admin/throttle.ts")).throttleRemove,
  },
];

/**
 * Settings shared by the commands that Quorate adds. They keep these commands from making
 * abbreviations of etcd's commands ambiguous, and from changing the "Did you mean" suggestions for
 * misspellings of etcd's commands.
 */
const quorateDefaults = { group: "quorate", suggestionDistance: 1, noAbbreviation: true };

const quorateCommands: readonly Command<CtlSession>[] = [
  {
    name: "status",
    short: "Checks the health of the cluster and suggests fixes",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/status.ts")).statusCommand,
  },
  {
    name: "runbook",
    arguments: "[name]",
    short: "Prints a runbook, or lists all runbooks",
    ...quorateDefaults,
    load: async () => (await import("./commands/runbook.ts")).runbookCommand,
  },
  {
    name: "du",
    arguments: "[prefix]",
    short: "Shows storage usage by prefix",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/du.ts")).duCommand,
  },
  {
    name: "top",
    arguments: "[prefix]",
    short: "Shows the busiest prefixes, and who is writing, reading and watching",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/top.ts")).topCommand,
  },
  {
    name: "quota",
    short: "Manages prefix quotas",
    ...quorateDefaults,
    commands: quotaSubcommands,
  },
  {
    name: "throttle",
    short: "Manages client throttles",
    ...quorateDefaults,
    commands: throttleSubcommands,
  },
  {
    name: "auto-maintenance",
    short: "Lists recent auto-maintenance actions",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/maintenance.ts")).autoMaintenanceCommand,
  },
  {
    name: "backup",
    short: "Takes a verified backup to a member's --backup-dir and waits for it",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/backup.ts")).backupCommand,
  },
  {
    name: "reclaim",
    short: "Frees space after a NOSPACE alarm by discarding history",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/reclaim.ts")).reclaimCommand,
  },
  {
    name: "history",
    arguments: "<key>",
    short: "Lists the changes and deletions of a key or prefix",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/history.ts")).historyCommand,
  },
  {
    name: "revert",
    arguments: "<prefix> (--to-time <time> | --to-revision <revision>)",
    short: "Reverts the keys under a prefix to an earlier time or revision",
    ...quorateDefaults,
    load: async () => (await import("./commands/admin/revert.ts")).revertCommand,
  },
  {
    name: "export",
    arguments: "<prefix> [file]",
    short: "Writes the keys under a prefix to a JSON Lines file",
    ...quorateDefaults,
    load: async () => (await import("./commands/transfer/export.ts")).exportCommand,
  },
  {
    name: "import",
    arguments: "<file>",
    short: "Writes the keys from an exported file to the cluster",
    ...quorateDefaults,
    load: async () => (await import("./commands/transfer/import.ts")).importCommand,
  },
  {
    name: "apply",
    arguments: "-f <file>",
    short: "Makes the users, roles and quotas match a file",
    ...quorateDefaults,
    load: async () => (await import("./commands/access/apply.ts")).applyCommand,
  },
];
