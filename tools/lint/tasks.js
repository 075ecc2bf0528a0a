// Finds two mistakes with tasks (src/io/task.ts) that the type checker accepts:
//
// - A task that is created but never run, usually because `yield*` is missing. The step would be
//   skipped silently.
// - A wait in a `finally` block, which fails only if the task is canceled at that point.
//
// Usage: node tools/lint/tasks.js, in a directory with a tsconfig.json.

import { relative } from "node:path";
import ts from "typescript";

/** The layers that can run tasks. Checking the others would double the run time. */
const CHECKED = /^src\/(io|net\/peer|storage|server|api|daemon)\/(?!.*\.test\.ts$)/;

const { config } = ts.readConfigFile("tsconfig.json", ts.sys.readFile);
const { options, fileNames } = ts.parseJsonConfigFileContent(config, ts.sys, process.cwd());
const paths = fileNames.filter((path) => CHECKED.test(relative(".", path)));
const program = ts.createProgram(paths, options);
const checker = program.getTypeChecker();

function isTask(expression) {
  const type = checker.getTypeAtLocation(expression).getNonNullableType();
  if (type.symbol?.name !== "Generator") return false;
  return checker.getTypeArguments(type)[0]?.symbol?.name === "Wait";
}

/** Reports whether nothing can use the value of `call`. */
function isDiscarded(call) {
  const { parent } = call;
  if (ts.isExpressionStatement(parent) || ts.isVoidExpression(parent)) return true;
  if (!ts.isArrowFunction(parent)) return false;
  const [signature] = checker.getContextualType(parent)?.getCallSignatures() ?? [];
  return signature?.getReturnType() === checker.getVoidType();
}

function isInFinally(node) {
  for (let at = node; !ts.isFunctionLike(at); at = at.parent) {
    if (ts.isTryStatement(at.parent) && at.parent.finallyBlock === at) return true;
  }
  return false;
}

function report(node, message) {
  const file = node.getSourceFile();
  const { line } = file.getLineAndCharacterOfPosition(node.getStart());
  console.log(`${relative(".", file.fileName)}:${line + 1}: ${message}`);
  process.exitCode = 1;
}

function visit(node) {
  if (ts.isCallExpression(node) && isDiscarded(node) && isTask(node)) {
    report(node, "this task never runs; use yield* or spawn");
  } else if (ts.isYieldExpression(node) && isInFinally(node) && isTask(node.expression ?? node)) {
    report(node, "a finally block must not wait; use withCleanup");
  }
  ts.forEachChild(node, visit);
}

for (const path of paths) visit(program.getSourceFile(path));
