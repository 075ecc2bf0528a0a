// Runs `go vet` on our Go code. test/e2e/kubernetes.ts vets the file that only compiles inside
// Kubernetes' source tree.

import { join } from "node:path";
import { ROOT } from "./paths.ts";
import { run } from "./run.ts";
import { GO_ENV, GO_FLAGS } from "./stock.ts";

const TARGETS: readonly (readonly [module: string, target: string])[] = [
  ["bench/load", "."],
  ["test/compat/go", "."],
  ["test/compat/parity-clients", "."],
  ["test/compat/stock", "../permission-tree/record.go"],
  ["test/compat/stock/v351", "./watcher"],
];

for (const [module, target] of TARGETS) {
  run("go", ["vet", ...GO_FLAGS, target], { cwd: join(ROOT, module), env: GO_ENV });
}
