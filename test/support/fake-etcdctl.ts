// Runs etcdctl commands in-process, with an in-memory console and scripted server responses.

import { bytesOf, byteText } from "../../src/base/byte-text.ts";
import { type ClientOptions, dial } from "../../src/client/rpc/dial.ts";
import { type Console, type OutputChunk, toBytes, toWrites } from "../../src/cmd/common/console.ts";
import { commandTree } from "../../src/cmd/etcdctl/root.ts";
import { runEtcdctl } from "../../src/cmd/etcdctl/run.ts";
import type { CtlDeps } from "../../src/cmd/etcdctl/session/ctl-session.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import {
  type FakeCall,
  FakeConnection,
  type Responder,
  SkippingClock,
  type StreamResponder,
} from "./fake-cluster.ts";

/** A valid response to any call: an empty header, which is field 1. */
const HEADER_ONLY = Uint8Array.of(0x0a, 0);

export interface FakeSetup {
  /** Sends an empty response as it is. By default, it gets a header, as from a real server. */
  readonly omitsHeader?: boolean;
  readonly respond?: Responder;
  readonly stream?: StreamResponder;
  readonly stdin?: string | Uint8Array;
  readonly environment?: Readonly<Record<string, string>>;
  readonly isUp?: boolean;
  /** Overrides `respond` and `isUp` for an endpoint. */
  readonly byEndpoint?: (endpoint: string) => Pick<FakeSetup, "respond" | "isUp">;
  readonly fetchText?: CtlDeps["fetchText"];
  readonly interrupted?: () => Promise<void>;
  /** Lets the command run on a simulated clock. */
  readonly time?: Pick<CtlDeps, "sleep" | "nowMs">;
  readonly isInputTerminal?: boolean;
  readonly isOutputTerminal?: boolean;
  readonly isStderrTerminal?: boolean;
}

export interface RunResult {
  readonly code: number;
  readonly out: string;
  readonly outBytes: Buffer;
  readonly writes: readonly Uint8Array[];
  readonly err: string;
  readonly calls: readonly FakeCall[];
  readonly options: readonly ClientOptions[];
  /** Total time that the command slept. */
  readonly sleptMs: number;
}

/** Runs a command line against the fake cluster. */
export async function run(words: readonly string[], setup: FakeSetup = {}): Promise<RunResult> {
  const console = new MemoryConsole(setup.stdin, setup.isStderrTerminal);
  console.isInputTerminal = setup.isInputTerminal ?? false;
  console.isOutputTerminal = setup.isOutputTerminal ?? false;
  const clock = new SkippingClock();
  const connections: FakeConnection[] = [];
  const options: ClientOptions[] = [];
  let sleptMs = 0;
  const connect = ({ text }: { readonly text: string }): FakeConnection => {
    const { respond, isUp } = { ...setup, ...setup.byEndpoint?.(text) };
    const respondAsServer: Responder = async (call) => {
      const response = (await respond?.(call)) ?? new Uint8Array(0);
      return response.length > 0 || setup.omitsHeader ? response : HEADER_ONLY;
    };
    const connection = new FakeConnection(respondAsServer, {
      isUp: isUp ?? true,
      ...(setup.stream === undefined ? {} : { stream: setup.stream }),
    });
    connections.push(connection);
    return connection;
  };
  const deps: CtlDeps = {
    console,
    environment: setup.environment ?? {},
    open: async (given) => {
      options.push(given);
      return dial({ ...given, clock, random: new SimRandom(1), connect });
    },
    fetchText: setup.fetchText,
    sleep: async (ms) => {
      sleptMs += ms;
      // Yield, so that a polling loop does not starve other tasks. Any real I/O outlasts this,
      // including `import()`, so a command must not import a module while it races a sleep.
      await new Promise(setImmediate);
    },
    interrupted: setup.interrupted ?? (() => new Promise(() => {})),
    onStarted: () => {},
    nowMs: () => clock.monotonicMs(),
    ...setup.time,
  };
  const code = await runEtcdctl(commandTree(), words, deps);
  const outBytes = console.output;
  return {
    code,
    out: outBytes.toString(),
    outBytes,
    writes: console.writes,
    err: console.errors,
    calls: connections.flatMap((one) => one.calls),
    options,
    sleptMs,
  };
}

/** Returns the lines of standard error that are not log lines. */
export function plainErrors({ err }: RunResult): string {
  return err
    .split("\n")
    .filter((line) => !line.startsWith('{"level":'))
    .join("\n");
}

/** Captures a command's output, and supplies `input` as its stdin. */
export class MemoryConsole implements Console {
  readonly writes: Uint8Array[] = [];
  errors = "";
  #input: Buffer;
  isInputTerminal = false;
  isOutputTerminal = false;
  readonly isStderrTerminal: boolean;

  constructor(input: string | Uint8Array = "", isStderrTerminal = false) {
    this.#input = Buffer.from(typeof input === "string" ? bytesOf(input) : input);
    this.isStderrTerminal = isStderrTerminal;
  }

  get output(): Buffer {
    return Buffer.concat(this.writes);
  }

  out(output: OutputChunk): void {
    for (const bytes of toWrites(output)) this.writes.push(bytes.slice());
  }

  async outAsync(output: readonly OutputChunk[]): Promise<void> {
    this.out(output);
  }

  err(output: OutputChunk): void {
    this.errors += Buffer.from(toBytes(output)).toString();
  }

  async readLine(): Promise<string> {
    const end = this.#input.indexOf(10);
    const line = end < 0 ? this.#input : this.#input.subarray(0, end + 1);
    this.#input = this.#input.subarray(line.length);
    return byteText(line);
  }

  async readAll(): Promise<Uint8Array> {
    const all = this.#input;
    this.#input = Buffer.alloc(0);
    return all;
  }

  async *readChunks(): AsyncGenerator<Uint8Array> {
    yield await this.readAll();
  }
}
