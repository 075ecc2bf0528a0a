// One HTTP request of a transcript:
//
//     $ POST /v3/kv/put          (`port: peer` for the peer port)
//     > Origin: http://h         headers; lines that are not headers are the body
//     > {"key":"Zm9v"}

import type { Normalizer } from "./normalize.ts";
import { type HttpResponse, request } from "./raw-http.ts";
import { option, type StepContext } from "./run-program.ts";
import { type Step, splitWords } from "./transcript.ts";

const TIMEOUT_MS = 5000;

export async function performHttp(
  step: Step,
  context: StepContext,
  normalizer: Normalizer,
): Promise<string[]> {
  const [method = "", path = ""] = splitWords(step.command);
  const given = step.input.filter((line) => line.startsWith("> ") || line === ">");
  const headers: (readonly [string, string])[] = [];
  let body: string | undefined;
  for (const line of given.map((input) => normalizer.expand(input.slice(2)))) {
    const header = /^([A-Z][\w-]*): (.*)$/.exec(line);
    if (header === null || body !== undefined) body = (body ?? "") + line;
    else headers.push([header[1]!, header[2]!]);
  }
  const times = option(step, "body-times");
  if (times !== undefined) body = repeatedBody(times);
  const port = option(step, "port") === "peer" ? context.peerPort : context.clientPort;
  try {
    const options = { port, method, path: normalizer.expand(path), headers, body };
    const timeoutSeconds = option(step, "timeout");
    const timeoutMs = timeoutSeconds === undefined ? TIMEOUT_MS : Number(timeoutSeconds) * 1000;
    const response = await request({ ...options, timeoutMs });
    return outputOf(response, step, path, normalizer);
  } catch (error) {
    return [`status: none (${(error as Error).message})`];
  }
}

/**
 * `body-times: 3 {"value":"@"} YWFh`: replaces @ in the text with three copies of the last word.
 */
function repeatedBody(times: string): string {
  const [count = "", template = "", unit = ""] = times.split(" ");
  return template.replace("@", unit.repeat(Number(count)));
}

function outputOf(
  response: HttpResponse,
  step: Step,
  path: string,
  normalizer: Normalizer,
): string[] {
  const lines = [`status: ${response.status} ${response.reason}`.trimEnd()];
  for (const [name, value] of response.headers) {
    let shown = normalizer.line(value);
    if (name === "Date") shown = "<DATE>";
    else if (name === "Content-Length" && response.status === 200) shown = "<LEN>";
    lines.push(`header: ${name}: ${shown}`);
  }
  return [...lines, ...bodyLines(response, step, path, normalizer)];
}

function bodyLines(
  response: HttpResponse,
  step: Step,
  path: string,
  normalizer: Normalizer,
): string[] {
  const block = (label: string, lines: readonly string[]) => [
    label,
    ...lines.map((line) => (line === "" ? "|" : `| ${line}`)),
  ];
  const { body } = response;
  if (path === "/metrics" && response.status === 200 && body.length > 0) {
    return block("body:", ["<METRICS>"]);
  }
  if (option(step, "show") === "keys" && response.status === 200) {
    return block("body (keys):", Object.keys(JSON.parse(body.toString("utf8"))).sort());
  }
  if (/^\/(livez|readyz)/.test(path) && body.includes("[")) {
    // The health checks come in no fixed order.
    const all = body.toString("utf8").split(/(?<=\n)/);
    const checks = all.filter((line) => line.startsWith("["));
    checks.sort((a, b) => (a.slice(3) < b.slice(3) ? -1 : 1));
    const rest = all.filter((line) => !line.startsWith("["));
    const sorted = Buffer.from([...checks, ...rest].join(""));
    return block("body (checks sorted):", normalizer.lines(sorted));
  }
  return block("body:", normalizer.lines(body));
}
