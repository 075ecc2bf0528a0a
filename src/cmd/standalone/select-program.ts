// Decides whether the release executable runs as etcd, etcdctl or etcdutl.

const TOOLS = ["etcdctl", "etcdutl"] as const;

interface Invocation {
  /** The name under which the process was started, which may be a symlink's. */
  readonly argv0: string;
  /** The path of the executable, with symlinks resolved. */
  readonly execPath: string;
  readonly args: readonly string[];
}

interface Selection {
  readonly program: "etcd" | (typeof TOOLS)[number];
  /** The program's own arguments. */
  readonly args: readonly string[];
}

/**
 * Applies the first rule that matches:
 *
 * 1. The name contains a tool's name, as in `etcdctl-3.7`.
 * 2. The first argument is a tool's name, as in `etcd etcdutl …`. The server runs its test restores
 *    in this way, because it cannot rely on the other links being installed.
 * 3. The name is `etcd`, even if that is a symlink to one of the other two links.
 * 4. The name is a symlink to a file whose name contains a tool's name, as in `ectl -> etcdctl`.
 * 5. Any other name is the server's.
 */
export function selectProgram({ argv0, execPath, args }: Invocation): Selection {
  const namedTool = toolIn(argv0);
  if (namedTool !== undefined) return { program: namedTool, args };
  const requestedTool = TOOLS.find((tool) => tool === args[0]);
  if (requestedTool !== undefined) return { program: requestedTool, args: args.slice(1) };
  if (fileName(argv0) === "etcd") return { program: "etcd", args };
  return { program: toolIn(execPath) ?? "etcd", args };
}

function toolIn(path: string): (typeof TOOLS)[number] | undefined {
  return TOOLS.find((tool) => fileName(path).includes(tool));
}

function fileName(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1);
}
