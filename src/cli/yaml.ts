// Reads YAML as etcd's parser (go.yaml.in/yaml/v2) does, so that a file means the same to both.
// The "yaml" package supplies the syntax. Types, aliases and merges are resolved here, because Go
// has its own rules for them. Load this module on demand, because the package is large.

import type { Document, ParsedNode, YAMLMap } from "yaml";
import { Composer, isAlias, isMap, isSeq, Lexer, LineCounter, Parser, Scalar } from "yaml";
import { fileText } from "./file-text.ts";
import { ParseError } from "./go-text.ts";
import type { ScalarValue, YamlNode } from "./yaml-node.ts";

/** The line breaks that YAML 1.1 has besides CR and LF. The package does not know them. */
const UNICODE_BREAKS = /[\u0085\u2028\u2029]/g;

/** Go rejects these. NUL bytes are the usual sign of UTF-16 without a byte order mark. */
const CONTROL_CHARACTER = /[^\P{Cc}\t\n]/u;

/** @fixed Aliases of aliases would otherwise let a few lines stand for billions of values. */
const MAX_ALIASED_VALUES = 1_000_000;

const QUOTE_STAR = "text that begins with * or & must be in quotes";

/**
 * Returns the first document. An empty file gives the scalar null. Of keys that repeat, the last
 * one counts, unless `uniqueKeys` rejects them.
 * @throws ParseError
 */
export function parseYaml(
  bytes: Uint8Array,
  { uniqueKeys = false }: { readonly uniqueKeys?: boolean } = {},
): YamlNode {
  const source = fileText(bytes).replace(UNICODE_BREAKS, "\n");
  if (CONTROL_CHARACTER.test(source)) throw new ParseError("control characters are not allowed");
  const lines = new LineCounter();
  lines.addNewLine(0);
  const lineAt = (offset: number): number => lines.linePos(offset).line;
  const errorAt = (offset: number, problem: string): ParseError =>
    new ParseError(`line ${lineAt(offset)}: ${problem}`);
  /** Undefined while the anchor's own content is being read. */
  const anchors = new Map<string, { node: YamlNode; valueCount: number } | undefined>();
  let valueCount = 0;

  function read(node: ParsedNode | null): YamlNode {
    if (node === null) return { kind: "scalar", line: 1, value: null, text: "" };
    const [start] = node.range;
    if (isAlias(node)) {
      const target = anchors.get(node.source);
      if (target === undefined)
        throw errorAt(start, `unknown anchor '${node.source}' referenced; ${QUOTE_STAR}`);
      valueCount += target.valueCount;
      if (valueCount > MAX_ALIASED_VALUES)
        throw errorAt(start, "document contains excessive aliasing");
      return target.node;
    }
    const countBefore = valueCount++;
    const line = lineAt(start);
    if (node.anchor) anchors.set(node.anchor, undefined);
    let result: YamlNode;
    if (isMap(node)) result = { kind: "map", line, entries: readEntries(node) };
    else if (isSeq(node)) result = { kind: "list", line, items: node.items.map(read) };
    else {
      const text = scalarText(node, source);
      // A path with a replaced byte would name another directory.
      if (text.includes("\ufffd")) throw errorAt(start, "a value is not valid UTF-8");
      const isTyped = node.tag ? TYPE_TAG.test(node.tag) : node.type === Scalar.PLAIN;
      result = { kind: "scalar", line, text, value: isTyped ? goValue(text) : text };
    }
    if (node.anchor)
      anchors.set(node.anchor, { node: result, valueCount: valueCount - countBefore });
    return result;
  }

  function readEntries(map: YAMLMap.Parsed): Map<string, YamlNode> {
    const entries = new Map<string, YamlNode>();
    for (const pair of map.items) {
      const [start] = pair.key.range;
      const [key, value] = [read(pair.key), read(pair.value)];
      if (key.kind !== "scalar") throw errorAt(start, "invalid map key");
      if (key.text !== "<<" || (pair.key as Scalar).type !== Scalar.PLAIN) {
        entries.set(key.text, { ...value, line: lineAt(start) });
        continue;
      }
      // In Go, a merge also overrides the keys that come before it.
      for (const merged of value.kind === "list" ? value.items.toReversed() : [value]) {
        if (merged.kind !== "map")
          throw errorAt(start, "map merge requires map or sequence of maps as the value");
        for (const [name, node] of merged.entries) entries.set(name, node);
      }
    }
    return entries;
  }

  const composer = new Composer({ schema: "failsafe", resolveKnownTags: false, uniqueKeys });
  const [document] = composer.compose(tokensOf(source, lines), /* even if empty */ true);
  const { errors, contents } = document as Document.Parsed;
  // Go needs no space before a comment, and the package's option `strict` covers only some places.
  const error = errors.find(({ message }) => !message.startsWith("Comments must be separated"));
  if (error === undefined) return read(contents);
  const [offset] = error.pos;
  let problem = error.code === "BAD_ALIAS" ? `${error.message}; ${QUOTE_STAR}` : error.message;
  // Text that is copied from a web page often has one, and it looks like a space.
  if (source.split("\n")[lineAt(offset) - 1]?.includes("\u00a0"))
    problem += "; the line has a no-break space (U+00A0)";
  throw errorAt(offset, problem);
}

/** The part of the package's lexer that its types do not show. */
interface LexerInternals extends Pick<Lexer, "lex"> {
  /** The indentation that the next line needs to continue the current value. */
  indentNext: number;
  parseFlowCollection(): Generator<string, unknown>;
  parseQuotedScalar(): Generator<string, unknown>;
}

/**
 * Go ignores indentation between quotes, brackets or braces, whereas the specification ends the
 * value at a line that is indented too little. The package has no option for this.
 */
class GoLexer extends (Lexer as unknown as new () => LexerInternals) {
  override parseFlowCollection(): Generator<string, unknown> {
    return this.#ignoringIndentation(super.parseFlowCollection());
  }

  override parseQuotedScalar(): Generator<string, unknown> {
    return this.#ignoringIndentation(super.parseQuotedScalar());
  }

  *#ignoringIndentation(lexemes: Generator<string, unknown>): Generator<string, unknown> {
    const { indentNext } = this;
    this.indentNext = 0;
    const nextState = yield* lexemes;
    this.indentNext = indentNext;
    return nextState;
  }
}

function* tokensOf(source: string, lines: LineCounter) {
  const parser = new Parser(lines.addNewLine);
  for (const lexeme of new GoLexer().lex(source)) yield* parser.next(lexeme);
  yield* parser.end();
}

function scalarText({ source: text, type, tag, range }: Scalar.Parsed, file: string): string {
  if (tag?.endsWith(":binary")) return Buffer.from(text, "base64").toString();
  // The package ends a block with a line break even if the file ends without one.
  const isBlock = type === Scalar.BLOCK_FOLDED || type === Scalar.BLOCK_LITERAL;
  const endsFile = range[1] === file.length && !/\n *$/.test(file);
  return isBlock && endsFile ? text.replace(/\n$/, "") : text;
}

const TYPE_TAG = /:(null|bool|int|float)$/;
const NULL = /^(|~|null|Null|NULL)$/;
const TRUE = /^(y|Y|yes|Yes|YES|true|True|TRUE|on|On|ON)$/;
const FALSE = /^(n|N|no|No|NO|false|False|FALSE|off|Off|OFF)$/;
const INTEGER = /^([-+]?)(0x[\da-f]+|0o?[0-7]+|0b[01]+)$/i;
const DECIMAL = /^[-+]?(\.\d+|\d+(\.\d*)?)(e[-+]?\d+)?$/i;
const NOT_FINITE = /^([-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN))$/;

/** Returns what an unquoted scalar stands for. Unlike in YAML 1.1, a date or "1:30" is a string. */
function goValue(text: string): ScalarValue {
  if (NULL.test(text)) return null;
  if (TRUE.test(text) || FALSE.test(text)) return TRUE.test(text);
  if (NOT_FINITE.test(text)) return Number.NaN;
  if (text.startsWith("_") || text.startsWith("._")) return text;
  const number = text.replaceAll("_", "");
  // Go reads a number that overflows, such as the token 12e3456, as a string.
  const [, sign, digits] = INTEGER.exec(number) ?? [];
  const magnitude = Number(digits?.replace(/^0(?=\d)/, "0o"));
  if (magnitude <= 2 ** 64) return sign === "-" ? -magnitude : magnitude;
  return DECIMAL.test(number) && Number.isFinite(Number(number)) ? Number(number) : text;
}
