// Finds three mistakes that the type checker accepts, and that only types reveal:
//
// - A task (src/io/task.ts) that is created but never run, usually because `yield*` is missing. The
//   step would be skipped silently.
// - A wait in a task's `finally` block, which fails only if the task is canceled at that point.
// - A plain Map or Set with string or bigint keys in code that serves requests. A client or a peer
//   could flood it with colliding keys (src/base/keyed-map.ts). Constant tables are exempt. So are
//   number keys, which are nearly always our own; use a KeyedMap if a client chooses them.
//
// Usage: node tools/lint/typed.js, in a directory with a tsconfig.json.

import { relative } from "node:path";
import ts from "typescript";

/** The layers that run tasks or serve requests. Checking the others would double the run time. */
const CHECKED =
  /^src\/(base|io|net|storage|state|server|api|additions|daemon|proxy|salvage|cmd)\/(?!.*\.test\.ts$)/;
/** The code in which a table's keys can come from a client or a peer. */
const SERVING =
  /^src\/(net|state|server|api|additions|proxy|daemon\/telemetry|storage\/(batch|overlay)|base\/(?!keyed-map))/;

const { config } = ts.readConfigFile("tsconfig.json", ts.sys.readFile);
const { options, fileNames } = ts.parseJsonConfigFileContent(config, ts.sys, process.cwd());
const paths = fileNames.filter((path) => CHECKED.test(relative(".", path)));
const program = ts.createProgram(paths, options);
const checker = program.getTypeChecker();

/** @returns {readonly any[]} */
function typeArgumentsOf(type) {
  return checker.getTypeArguments(type);
}

function isTask(expression) {
  const type = checker.getTypeAtLocation(expression).getNonNullableType();
  if (type.symbol?.name !== "Generator") return false;
  return typeArgumentsOf(type)[0]?.symbol?.name === "Wait";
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

function isFloodable(node) {
  if (!SERVING.test(relative(".", node.getSourceFile().fileName))) return false;
  if (!["Map", "Set"].includes(node.expression.getText())) return false;
  const [key] = typeArgumentsOf(checker.getTypeAtLocation(node));
  // `new Map()` without type arguments takes them from its context.
  const context = /** @type {ts.TypeReference | undefined} */ (
    checker.getContextualType(node)?.getNonNullableType()
  );
  const keyType = (key.flags & ts.TypeFlags.Any && context?.typeArguments?.[0]) || key;
  const types = keyType.isUnion() ? keyType.types : [keyType];
  const floodable = ts.TypeFlags.String | ts.TypeFlags.BigInt | ts.TypeFlags.Any;
  return types.some(({ flags }) => flags & floodable) && !isConstantTable(node);
}

/** Reports whether a table gets its entries when its module loads. */
function isConstantTable(node) {
  const isTopLevel = !ts.findAncestor(node, (at) => ts.isFunctionLike(at) || ts.isClassLike(at));
  return isTopLevel && node.arguments.length > 0;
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
  } else if (ts.isNewExpression(node) && isFloodable(node)) {
    report(node, `keys could be chosen to collide; use Keyed${node.expression.getText()}`);
  }
  ts.forEachChild(node, visit);
}

for (const path of paths) visit(program.getSourceFile(path));
