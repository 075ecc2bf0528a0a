// Runs a transcript's commands in a new directory with its own server, and returns the transcript
// with the actual output.

import { mkdtempSync, realpathSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { consecutivePorts } from "../../support/ports.ts";
import { Background } from "./background.ts";
import { changeFile } from "./change-file.ts";
import { addedMemberId, chooseIdentity, hasStandardWidth } from "./identity.ts";
import { Leases } from "./leases.ts";
import { listFiles, listTree } from "./list-files.ts";
import { Normalizer } from "./normalize.ts";
import { prepareHttp } from "./prepare-http.ts";
import { performHttp } from "./run-http.ts";
import { type Hooks, option, type Programs, runProgram, type StepContext } from "./run-program.ts";
import { Servers } from "./servers.ts";
import { type Item, type Step, splitWords } from "./transcript.ts";

/** Each member needs a client port and a peer port. One more port is reserved but stays closed. */
const MAX_MEMBERS = 5;
const ADD_ATTEMPTS = 20;
const PORTS_PER_RUN = 2 * MAX_MEMBERS + 1;

export async function runTranscript(items: readonly Item[], programs: Programs): Promise<Item[]> {
  const firstPort = await consecutivePorts(PORTS_PER_RUN);
  const runner = new TranscriptRunner(programs, firstPort, membersOf(items));
  try {
    const out: (Item | Promise<Item>)[] = [];
    for (const item of items) {
      if (item.kind === "do") await runner.prepare(item.text);
      if (item.kind !== "step") out.push(item);
      else {
        const { output } = await runner.begin(item);
        out.push(output.then((lines) => ({ ...item, output: lines })));
      }
    }
    return await Promise.all(out);
  } finally {
    await runner.close();
  }
}

class TranscriptRunner {
  readonly #programs: Programs;
  readonly #directory: string = realpathSync(mkdtempSync(join(tmpdir(), "golden-")));
  readonly #context: StepContext;
  readonly #normalizer: Normalizer;
  readonly #servers: Promise<Servers>;
  readonly #leases: Leases;
  readonly #background = new Background();

  constructor(programs: Programs, firstPort: number, members: number) {
    this.#programs = programs;
    const ports = Array.from({ length: MAX_MEMBERS }, (_, at) => firstPort + at);
    const clientPorts = ports;
    const peerPorts = ports.map((port) => port + MAX_MEMBERS);
    const deadPort = firstPort + 2 * MAX_MEMBERS;
    const identity = chooseIdentity(...peerPorts.slice(0, members));
    const directory = this.#directory;
    const values = { directory, clientPorts, peerPorts, deadPort, ...identity };
    this.#normalizer = new Normalizer(values);
    this.#normalizer.hidesTerms = members > 1;
    const environment = {
      PATH: process.env["PATH"] ?? "/usr/bin:/bin",
      HOME: directory,
      TZ: "UTC",
      LANG: "C.UTF-8",
    };
    this.#context = {
      directory,
      environment,
      clientPort: clientPorts[0]!,
      peerPort: peerPorts[0]!,
    };
    this.#leases = new Leases(clientPorts[0]!);
    this.#servers = Servers.create({
      directory,
      environment,
      clientPorts,
      peerPorts,
      token: identity.token,
      program: programs.etcd,
    });
  }

  async prepare(text: string): Promise<void> {
    const servers = await this.#servers;
    const [verb = "", ...words] = splitWords(this.#normalizer.expand(text));
    if (verb === "server") await servers.start(1, { flags: words });
    else if (verb === "restart") await servers.start(1, { directory: words[0] ?? "" });
    else if (verb === "another") await servers.start(Number(words[0]), {});
    else if (verb === "cluster") await servers.startCluster();
    else if (verb === "join") await servers.join(Number(words[0]));
    else if (verb === "version") await servers.untilVersion(words[0] ?? "");
    else if (verb === "stop") await servers.stop(Number(words[0] ?? 1));
    else if (verb === "synced") await servers.untilSynced(Number(words[0]));
    else if (verb === "leaderless") await servers.untilLeaderless();
    else if (verb === "additions") await servers.untilAdditions(words[0] === "allowed");
    else if (verb === "next-second") await untilSecond(() => true);
    else if (verb === "interrupt") await this.#background.end(words[0] ?? "", "SIGINT");
    else if (verb === "await") await this.#background.end(words[0] ?? "");
    else if (verb === "lease") await this.#grantLease(words[0] ?? "", Number(words[1]));
    else if (verb === "revoke-leases") await this.#leases.revokeAll();
    else if (verb === "hide") this.#normalizer.hidesHashes = true;
    else if (verb === "show") this.#normalizer.hidesHashes = false;
    else if (verb === "post" || verb === "put-until-rejected") {
      await prepareHttp(this.#context.clientPort, verb, words);
    } else if (verb === "etcdctl" || verb === "etcdutl") await this.#runUnrecorded(text, []);
    else if (verb === "puts") {
      const puts = words.map((word) => `| put ${word.replace("=", " ")}`);
      await this.#runUnrecorded("etcdctl txn", ["stdin:", "|", ...puts, "|", "|"]);
    } else changeFile(this.#directory, verb, words);
  }

  /**
   * Starts a step. A background step's output resolves when its command exits. For other steps, it
   * is already resolved.
   */
  async begin(step: Step): Promise<{ readonly output: Promise<string[]> }> {
    const name = option(step, "background");
    if (name === undefined) {
      const lines = await this.#execute(step);
      return { output: Promise.resolve(lines) };
    }
    const before = await this.#leases.ids();
    const started = await this.#background.begin(name, (untilSignal) =>
      this.#run(step, { untilSignal }),
    );
    await this.#registerGranted(step, before);
    return started;
  }

  async #execute(step: Step): Promise<string[]> {
    const servers = await this.#servers;
    const [verb = "", ...words] = splitWords(step.command);
    if (verb === "files") return listFiles(this.#directory, words);
    if (verb === "tree") return listTree(join(this.#directory, words[0] ?? ""));
    if (verb === "exited") return [`exit: ${await servers.exited(Number(words[0]))}`];
    if (/^[A-Z]+$/.test(verb)) {
      const clientPort = servers.clientPort(Number(option(step, "member") ?? 1));
      return performHttp(step, { ...this.#context, clientPort }, this.#normalizer);
    }
    const name = option(step, "adds");
    if (name !== undefined) return this.#add(step, name);
    if (option(step, "grants") === undefined) return this.#run(step);
    const before = await this.#leases.ids();
    // Look for the lease while the command runs, because a short one may expire before it exits.
    const registered = this.#registerGranted(step, before);
    registered.catch(() => {});
    // Register the lease before the signal is sent, while the lease still exists.
    if (option(step, "signal") !== undefined)
      return this.#run(step, { onStarted: () => registered });
    let failure: unknown;
    const lines = await this.#run(step, {
      onExited: () => registered.catch((error) => void (failure = error)),
    });
    if (failure !== undefined)
      throw new Error(`${failure}: ${lines.join("\n")}`, { cause: failure });
    return lines;
  }

  #run(step: Step, hooks: Hooks = {}): Promise<string[]> {
    return runProgram(step, this.#programs, this.#context, this.#normalizer, hooks);
  }

  /** `grants: LEASE1`: gives this name to the lease that the step has created. */
  async #registerGranted(step: Step, before: readonly bigint[]): Promise<void> {
    const name = option(step, "grants");
    if (name !== undefined) this.#registerLease(await this.#leases.granted(before), name);
  }

  async #grantLease(name: string, ttlSeconds: number): Promise<void> {
    this.#registerLease(await this.#leases.grant(ttlSeconds), name);
  }

  #registerLease(id: bigint, name: string): void {
    if (!hasStandardWidth(id)) throw new Error(`lease ${id} does not print at the expected width`);
    this.#normalizer.register(id, name);
  }

  /**
   * Adds a member. Its ID depends on the current second, and must sort last and print at the usual
   * width, so we wait for a suitable second. If the command runs too late, we remove the member and
   * add it again. If the command fails, its output is returned for the comparison.
   */
  async #add(step: Step, name: string): Promise<string[]> {
    const servers = await this.#servers;
    const peerUrls = this.#normalizer.expand(step.command).match(/http:[^, ]+/g) ?? [];
    for (let attempt = 0; attempt < ADD_ATTEMPTS; attempt++) {
      await servers.untilAdditions(/* areAllowed */ true);
      const before = await servers.memberIds();
      const isGood = (id: bigint): boolean =>
        hasStandardWidth(id) && before.every((memberId) => memberId < id);
      await untilSecond((second) => isGood(addedMemberId(peerUrls, second)));
      let id: bigint | undefined;
      const output = await this.#run(step, {
        onExited: async () => {
          id = (await servers.memberIds()).find((memberId) => !before.includes(memberId));
          if (id !== undefined) this.#normalizer.register(id, name);
        },
      });
      if (id === undefined || isGood(id)) return output;
      await this.#runUnrecorded(`etcdctl member remove ${id.toString(16)}`, []);
    }
    throw new Error(`${step.command} missed its second ${ADD_ATTEMPTS} times`);
  }

  async close(): Promise<void> {
    await this.#background.close();
    await (await this.#servers).stopAll();
    rmSync(this.#directory, { recursive: true, force: true });
  }

  async #runUnrecorded(command: string, input: readonly string[]): Promise<void> {
    const step = { kind: "step", number: "", command, input, output: [] } as const;
    const output = await this.#run(step);
    // The following steps depend on this one, so it must succeed.
    if (output.at(-1) !== "exit: 0") throw new Error(`do: ${command}\n${output.join("\n")}`);
  }
}

/** Resolves at the beginning of the next second for which `isGood` returns true. */
async function untilSecond(isGood: (second: number) => boolean): Promise<void> {
  let second = Math.floor(Date.now() / 1000) + 1;
  while (!isGood(second)) second++;
  await sleep(second * 1000 - Date.now());
}

/** Returns the number of members: three for a transcript that starts a cluster, otherwise one. */
function membersOf(items: readonly Item[]): number {
  return items.some((item) => item.kind === "do" && item.text === "cluster") ? 3 : 1;
}
