// Measures which limits a test run has exceeded. If QUORATE_LIMIT_COVERAGE names a directory, the
// TypeScript loader wraps every check of a limit in a probe, which records the check's outcomes. A
// limit counts as exceeded once one of its checks has had both outcomes. A check is:
//
//   a comparison          count >= MAX_KEYS
//   a clamp               Math.min(count, MAX_KEYS)
//   a split into blocks   slot >>> BLOCK_BITS, count % KEYS_PER_YIELD, size / CHUNK_BYTES
//
// A limit is followed into the variables and private fields that are initialized from it, but not
// into other functions. Probes move columns, so they cannot be combined with line coverage.

import { posix } from "node:path";
import { parse } from "acorn";
import { full, fullAncestor } from "acorn-walk";
import { mayBeLimit } from "./declarations.js";

const RECORDER = new URL("recorder.js", import.meta.url);

export function findChecks(code, file) {
  const program = parse(code, { ecmaVersion: "latest", sourceType: "module" });
  const limitsIn = limitFinder(program, file);
  const checks = [];
  const add = (operand, ...insertions) => {
    const ids = limitsIn(operand);
    if (ids.length > 0) checks.push({ ids, insertions });
  };
  full(program, (node) => {
    const { type, operator, left, right, callee, start, end } = node;
    const at = checks.length;
    if (type === "BinaryExpression" && /^([<>]=?|[=!]==)$/.test(operator)) {
      add(node, [start, ` $probes.compare(${at}, `], [end, ")"]);
    } else if (type === "BinaryExpression" && /^(>>>?|%|\/)$/.test(operator) && right.name) {
      const size = operator.startsWith(">") ? `2 ** Number(${right.name})` : right.name;
      add(right, [left.start, ` $probes.split(${at}, `], [left.end, `, ${size})`]);
    } else if (callee?.object?.name === "Math" && /^(min|max)$/.test(callee.property.name)) {
      add(node, [start, ` $probes.clamp(${at}, `], [callee.end, ")"]);
    }
  });
  return checks;
}

/** Returns a function that lists the IDs of the constants from which an expression is computed. */
function limitFinder(program, file) {
  const importedFrom = new Map();
  for (const { type, source, specifiers } of program.body) {
    if (type !== "ImportDeclaration") continue;
    const path = posix.join(file, "..", source.value);
    for (const { local } of specifiers) importedFrom.set(local.name, path);
  }
  const aliases = [];
  const limitsIn = (node) => {
    if (node.type === "BinaryExpression" || node.type === "LogicalExpression") {
      return [node.left, node.right].flatMap(limitsIn);
    }
    if (node.type === "UpdateExpression") return limitsIn(node.argument);
    if (node.callee?.object?.name === "Math" || node.callee?.name === "scaleToMemory") {
      return node.arguments.flatMap(limitsIn);
    }
    const name = nameOf(node);
    const ids = aliases
      .filter((alias) => alias.name === name && alias.start <= node.start && node.end <= alias.end)
      .flatMap((alias) => alias.ids);
    const isConstant = /^[A-Z][A-Z\d_]+$/.test(name) && mayBeLimit(name);
    return isConstant ? [...ids, `${importedFrom.get(name) ?? file}:${name}`] : ids;
  };
  fullAncestor(program, (node, _, ancestors) => {
    const isAssignment = node.operator === "=" || node.type === "AssignmentPattern";
    const [target, value] = isAssignment ? [node.left, node.right] : [node.id, node.init];
    const name = target && value && nameOf(target);
    if (!name) return;
    const scope = name.startsWith("#") ? /Class/ : /Program|Function|Block|ForStatement/;
    const { start, end } = ancestors.findLast(({ type }) => scope.test(type));
    const ids = limitsIn(value);
    if (ids.length > 0) aliases.push({ name, ids, start, end });
  });
  return limitsIn;
}

function nameOf({ name, property }) {
  return property?.type === "PrivateIdentifier" ? `#${property.name}` : name;
}

export function addProbes(code, file) {
  const checks = findChecks(code, file);
  if (checks.length === 0) return code;
  // Inner checks are found first. Where two checks touch, the outer one must open first.
  const openings = checks.map(({ insertions }) => insertions[0]).reverse();
  const closings = checks.map(({ insertions }) => insertions[1]);
  let result = `const $probes = new $Probes(${JSON.stringify(file)}, ${checks.length});`;
  let copied = 0;
  for (const [offset, text] of [...closings, ...openings].sort((a, b) => a[0] - b[0])) {
    result += code.slice(copied, offset) + text;
    copied = offset;
  }
  return `${result}${code.slice(copied)}import { Probes as $Probes } from "${RECORDER}";\n`;
}
