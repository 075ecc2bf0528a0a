// `etcdctl apply` and `etcdctl auth export` on a cluster that already matches its file.

import { writeFileSync } from "node:fs";
import type { Context, Dataset } from "./feature.ts";
import { PREFIX } from "./requests.ts";

const apply = ({ side }: Context) =>
  side.etcdctl("apply", "--prune", "--yes", "-f", side.path("access.yaml"));

/** Gives each user a password, and a role of its own with one permission. */
function writeFiles({ side, size }: Context): void {
  const names = Array.from({ length: size }, (_, n) => `tenant-${n}`);
  for (const name of names) writeFileSync(side.path(name), `password of ${name}\n`);
  const lines = [
    "users:",
    ...names.map((name) => `  ${name}:\n    password-file: ${name}\n    roles: [${name}]`),
    "roles:",
    ...names.map((name) => `  ${name}:\n    - { access: readwrite, prefix: ${PREFIX}${name}/ }`),
  ];
  writeFileSync(side.path("access.yaml"), lines.join("\n"));
}

const TOOL = { via: "etcdctl", isQuorateOnly: true } as const;

export const ACCESS_FILE: Dataset = {
  name: "access-file",
  size: 100,
  // Creating the users is not measured, and would take a minute at the default cost.
  flags: ["--bcrypt-cost=4"],
  fill: async (context) => {
    if (context.side.kind === "stock") return undefined;
    writeFiles(context);
    await apply(context);
    return undefined;
  },
  features: [
    { ...TOOL, name: "apply, with N users and N roles that are already right", command: apply },
    {
      ...TOOL,
      name: "auth export of N users and N roles",
      command: ({ side }) => side.etcdctl("auth", "export"),
    },
  ],
};
