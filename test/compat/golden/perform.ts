// Runs a transcript's commands in a new directory with its own server, and returns the transcript
// with the actual output.

import { mkdtempSync, realpathSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { portsInARow } from "../../support/ports.ts";
import { Background } from "./background.ts";
import { changeFile } from "./change-file.ts";
import { Leases } from "./leases.ts";
import { listFiles, listTree } from "./list-files.ts";
import { chooseIdentity, idOfAdded, isWide } from "./member.ts";
import { Normaliser } from "./normalise.ts";
import { prepareHttp } from "./prepare-http.ts";
import { performHttp } from "./run-http.ts";
import { type Hooks, option, type Programs, runProgram, type Setting } from "./run-program.ts";
import { Servers } from "./servers.ts";
import { reportsTimeout, TimeoutError } from "./timeouts.ts";
import { type Item, type Step, splitWords } from "./transcript.ts";

/** Each member needs a client port and a peer port. One more port is reserved but stays closed. */
const MEMBERS_MAX = 5;
const ADD_ATTEMPTS = 20;
const PORTS_PER_STAGE = 2 * MEMBERS_MAX + 1;

export async function perform(items: readonly Item[], programs: Programs): Promise<Item[]> {
  const firstPort = await portsInARow(PORTS_PER_STAGE);
  const stage = new Stage(programs, firstPort, membersOf(items));
  try {
    const out: (Item | Promise<Item>)[] = [];
    for (const item of items) {
      if (item.kind === "do") await stage.prepare(item.text);
      if (item.kind !== "step") out.push(item);
      else {
        const { answer } = await stage.begin(item);
        out.push(answer.then((lines) => ({ ...item, answer: lines })));
      }
    }
    return await Promise.all(out);
  } finally {
    await stage.close();
  }
}

class Stage {
  readonly #programs: Programs;
  readonly #directory: string = realpathSync(mkdtempSync(join(tmpdir(), "golden-")));
  readonly #setting: Setting;
  readonly #normaliser: Normaliser;
  readonly #servers: Servers;
  readonly #leases: Leases;
  readonly #background = new Background();
  readonly #token: string;

  constructor(programs: Programs, firstPort: number, members: number) {
    this.#programs = programs;
    const ports = Array.from({ length: MEMBERS_MAX }, (_, at) => firstPort + at);
    const clientPorts = ports;
    const peerPorts = ports.map((port) => port + MEMBERS_MAX);
    const deadPort = firstPort + 2 * MEMBERS_MAX;
    const identity = chooseIdentity(...peerPorts.slice(0, members));
    this.#token = identity.token;
    const directory = this.#directory;
    const places = { directory, clientPorts, peerPorts, deadPort, ...identity };
    this.#normaliser = new Normaliser(places);
    this.#normaliser.hidesTerms = members > 1;
    const environment = {
      PATH: process.env["PATH"] ?? "/usr/bin:/bin",
      HOME: directory,
      TZ: "UTC",
      LANG: "C.UTF-8",
    };
    this.#setting = {
      ...{ directory, environment },
      clientPort: clientPorts[0]!,
      peerPort: peerPorts[0]!,
    };
    this.#leases = new Leases(clientPorts[0]!);
    this.#servers = new Servers({
      ...{ directory, environment, clientPorts, peerPorts, identity },
      program: programs.etcd,
    });
  }

  async prepare(text: string): Promise<void> {
    const [verb = "", ...words] = splitWords(this.#normaliser.expand(text));
    if (verb === "server") await this.#servers.start(1, { flags: words });
    else if (verb === "restart") await this.#servers.start(1, { directory: words[0] ?? "" });
    else if (verb === "another") await this.#servers.start(Number(words[0]), {});
    else if (verb === "cluster") await this.#servers.startCluster();
    else if (verb === "join") await this.#servers.join(Number(words[0]));
    else if (verb === "version") await this.#servers.untilVersion(words[0] ?? "");
    else if (verb === "lead") await this.#servers.lead(Number(words[0]));
    else if (verb === "stop") await this.#servers.stop(Number(words[0] ?? 1));
    else if (verb === "wait") await sleep(Number(words[0]) * 1000);
    else if (verb === "interrupt") await this.#background.end(words[0] ?? "", "SIGINT");
    else if (verb === "await") await this.#background.end(words[0] ?? "");
    else if (verb === "lease") await this.#grantLease(words[0] ?? "", Number(words[1]));
    else if (verb === "revoke-leases") await this.#leases.revokeAll();
    else if (verb === "hide") this.#normaliser.hidesHashes = true;
    else if (verb === "show") this.#normaliser.hidesHashes = false;
    else if (verb === "post" || verb === "put-until-rejected") {
      await prepareHttp(this.#setting.clientPort, verb, words);
    } else if (verb === "etcdctl" || verb === "etcdutl") await this.#quietly(text, []);
    else if (verb === "puts") {
      const puts = words.map((word) => `| put ${word.replace("=", " ")}`);
      await this.#quietly("etcdctl txn", ["stdin:", "|", ...puts, "|", "|"]);
    } else changeFile(this.#directory, verb, words);
  }

  /**
   * Starts a step. A background step's output resolves when its command exits. For other steps, it
   * is already resolved.
   */
  async begin(step: Step): Promise<{ readonly answer: Promise<string[]> }> {
    const name = option(step, "background");
    if (name === undefined) {
      const lines = await this.#answer(step);
      return { answer: Promise.resolve(lines) };
    }
    const before = await this.#leases.ids();
    const begun = await this.#background.begin(name, (ending) => this.#run(step, { ending }));
    await this.#learnGranted(step, before);
    return begun;
  }

  async #answer(step: Step): Promise<string[]> {
    const [verb = "", ...words] = splitWords(step.command);
    if (verb === "files") return listFiles(this.#directory, words);
    if (verb === "tree") return listTree(join(this.#directory, words[0] ?? ""));
    if (verb === "exited") return [`exit: ${await this.#servers.exited(Number(words[0]))}`];
    if (/^[A-Z]+$/.test(verb)) {
      const clientPort = this.#servers.clientPort(Number(option(step, "member") ?? 1));
      return performHttp(step, { ...this.#setting, clientPort }, this.#normaliser);
    }
    const name = option(step, "adds");
    if (name !== undefined) return this.#add(step, name);
    if (option(step, "grants") === undefined) return this.#run(step);
    const before = await this.#leases.ids();
    // Look for the lease while the command runs, because a short one may expire before it exits.
    const learnt = this.#learnGranted(step, before);
    learnt.catch(() => {});
    // A command that will be interrupted must have its lease before that.
    if (option(step, "signal") !== undefined) return this.#run(step, { settled: () => learnt });
    let fault: unknown;
    const lines = await this.#run(step, {
      beforeLines: () => learnt.catch((error) => void (fault = error)),
    });
    if (fault !== undefined) throw new Error(`${fault}: ${lines.join("\n")}`, { cause: fault });
    return lines;
  }

  #run(step: Step, hooks: Hooks = {}): Promise<string[]> {
    return runProgram(step, this.#programs, this.#setting, this.#normaliser, hooks);
  }

  /** `grants: LEASE1`: gives this name to the lease that the step has created. */
  async #learnGranted(step: Step, before: readonly bigint[]): Promise<void> {
    const name = option(step, "grants");
    if (name !== undefined) this.#learnLease(await this.#leases.granted(before), name);
  }

  async #grantLease(name: string, ttlSeconds: number): Promise<void> {
    this.#learnLease(await this.#leases.grant(ttlSeconds), name);
  }

  #learnLease(id: bigint, name: string): void {
    if (!isWide(id)) throw new Error(`lease ${id} does not print at the expected width`);
    this.#normaliser.learn(id, name);
  }

  /**
   * Adds a member. Its ID depends on the current second, and must sort last and print at the usual
   * width, so we wait for a suitable second. If the command runs too late, we remove the member and
   * try again. A retry is also needed if the cluster rejects the change because its members have
   * just reconnected.
   */
  async #add(step: Step, name: string): Promise<string[]> {
    const peerUrls = this.#normaliser.expand(step.command).match(/http:[^, ]+/g) ?? [];
    let answer: string[] = [];
    for (let attempt = 0; attempt < ADD_ATTEMPTS; attempt++) {
      const before = await this.#servers.memberIds();
      const isGood = (id: bigint): boolean => isWide(id) && before.every((one) => one < id);
      await untilSecond((second) => isGood(idOfAdded(peerUrls, this.#token, second)));
      let id: bigint | undefined;
      answer = await this.#run(step, {
        beforeLines: async () => {
          id = (await this.#servers.memberIds()).find((one) => !before.includes(one));
          if (id !== undefined) this.#normaliser.learn(id, name);
        },
      });
      if (id === undefined) continue;
      if (isGood(id)) return answer;
      await this.#quietly(`etcdctl member remove ${id.toString(16)}`, []);
    }
    throw new Error(`${step.command} added no member: ${answer.join("\n")}`);
  }

  async close(): Promise<void> {
    await this.#background.close();
    await this.#servers.stopAll();
    rmSync(this.#directory, { recursive: true, force: true });
  }

  async #quietly(command: string, input: readonly string[]): Promise<void> {
    const step = { kind: "step", number: "", command, input, answer: [] } as const;
    const answer = await this.#run(step);
    // The following steps depend on this one, so it must succeed.
    if (answer.at(-1) === "exit: 0") return;
    const message = `do: ${command}\n${answer.join("\n")}`;
    throw reportsTimeout(answer) ? new TimeoutError(message) : new Error(message);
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
