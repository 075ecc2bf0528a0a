// Tables of `-w table`. Replacing a size or an id in a cell changes the column widths. So we parse
// the table, check that it is drawn correctly, and draw it again with the new cells. A table that
// is drawn incorrectly is reported and left unchanged.

type ReplaceCell = (heading: string, text: string) => string;

/** A horizontal border, in ASCII or box-drawing characters. */
const BORDER =
  /^[+\u251c\u250c\u2514][-+\u2500\u252c\u253c\u2534\u2524\u2510\u2518\u251c\u250c\u2514]+$/;

export function isBorder(line: string): boolean {
  return BORDER.test(line);
}

function isRow(line: string): boolean {
  return line.startsWith("|") || line.startsWith("\u2502");
}

/** Returns how many lines from `from` on belong to a table; 0 for none. */
export function tableLength(lines: readonly string[], from: number): number {
  if (!isBorder(lines[from] ?? "") || !isRow(lines[from + 1] ?? "")) return 0;
  let end = from;
  while (end < lines.length && (isBorder(lines[end]!) || isRow(lines[end]!))) end++;
  return end - from;
}

export function replaceInTable(lines: readonly string[], replace: ReplaceCell): string[] {
  const bar = lines[1]![0]!;
  const rows = lines.filter(isRow).map((line) => line.split(bar).slice(1, -1));
  const columns = rows[0]!.length;
  const irregular = ["<TABLE-IRREGULAR>", ...lines];
  if (rows.some((row) => row.length !== columns)) return irregular;
  const plain = rows.map((row) => row.map((cell) => cell.trim()));
  const widths = widthsOf(plain);
  const alignments = rows.map((row, at) =>
    row.map((cell, column) =>
      alignmentOf(cell, widths[column]!, at === 0 ? HEADER_ALIGNMENTS : BODY_ALIGNMENTS),
    ),
  );
  if (alignments.flat().includes(undefined)) return irregular;
  const borders = lines
    .filter(isBorder)
    .map((line) => line.slice(1, -1).split(/[+\u252c\u253c\u2534]/));
  if (borders.some((border) => border.some((part, at) => part.length !== widths[at]! + 2))) {
    return irregular;
  }
  const replaced = plain.map((row, at) =>
    at === 0 ? row : row.map((text, column) => replace(plain[0]![column]!, text)),
  );
  const newWidths = widthsOf(replaced);
  let row = 0;
  return lines.map((line) => {
    if (isBorder(line)) return drawBorder(line, newWidths);
    const cells = replaced[row]!.map(
      (text, at) => ` ${align(text, newWidths[at]!, columnAlignment(alignments, row, at))} `,
    );
    row++;
    return bar + cells.join(bar) + bar;
  });
}

type Alignment = "left" | "right" | "center" | "center-right";

/** In the order in which they are tried: text that fills its cell matches every alignment. */
const BODY_ALIGNMENTS: readonly Alignment[] = ["left", "right", "center", "center-right"];
const HEADER_ALIGNMENTS: readonly Alignment[] = ["center", "center-right", "left", "right"];

function widthsOf(rows: readonly (readonly string[])[]): number[] {
  return rows[0]!.map((_, at) => Math.max(...rows.map((row) => [...row[at]!].length)));
}

/** Returns the first alignment that reproduces the cell. */
function alignmentOf(
  cell: string,
  width: number,
  ways: readonly Alignment[],
): Alignment | undefined {
  return ways.find((way) => cell === ` ${align(cell.trim(), width, way)} `);
}

/** A column of numbers is right-aligned, even if one of them fills its cell. */
function columnAlignment(
  alignments: readonly (readonly (Alignment | undefined)[])[],
  row: number,
  at: number,
): Alignment {
  if (row === 0) return alignments[0]![at]!;
  const body = alignments.slice(1).map((cells) => cells[at]!);
  return body.includes("right") ? "right" : alignments[row]![at]!;
}

function align(text: string, width: number, way: Alignment): string {
  const missing = width - [...text].length;
  const before = {
    left: 0,
    right: missing,
    center: missing >> 1,
    "center-right": (missing + 1) >> 1,
  };
  return " ".repeat(before[way]) + text + " ".repeat(missing - before[way]);
}

function drawBorder(line: string, widths: readonly number[]): string {
  const joints = [...line.slice(1, -1).matchAll(/[+\u252c\u253c\u2534]/g)].map(([joint]) => joint);
  const stroke = line[1]!;
  const parts = widths.map((width, at) => stroke.repeat(width + 2) + (joints[at] ?? ""));
  return line[0]! + parts.join("") + line.at(-1)!;
}
