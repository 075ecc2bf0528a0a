// Decides whether the release executable runs as etcd, etcdctl or etcdutl.

const TOOLS = ["etcdctl", "etcdutl"] as const;

type Tool = (typeof TOOLS)[number];

/**
 * Applies the first rule that matches:
 *
 * 1. The name is `etcd`, even if that is a symlink to one of the other two links.
 * 2. The name contains a tool's name, as in `etcdctl-3.7`.
 * 3. The name is a symlink to a file whose name contains a tool's name, as in `ectl -> etcdctl`.
 * 4. Any other name is the server's.
 *
 * @param argv0 The name under which the process was started, which may be a symlink's
 * @param execPath The path of the executable, with symlinks resolved
 */
export function selectProgram(argv0: string, execPath: string): "etcd" | Tool {
  if (fileName(argv0) === "etcd") return "etcd";
  return toolIn(argv0) ?? toolIn(execPath) ?? "etcd";
}

function toolIn(path: string): Tool | undefined {
  return TOOLS.find((tool) => fileName(path).includes(tool));
}

function fileName(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1);
}
