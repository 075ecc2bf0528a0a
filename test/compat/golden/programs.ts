// Chooses the binaries that run a transcript: ours from bin/, or the stock binaries that
// tools/stock.ts builds.

import { stockBinaries } from "../../../tools/stock.ts";
import { programCommand } from "../../support/programs.ts";
import type { Programs } from "./run-program.ts";

export type ProgramName = keyof Programs;

export function ourPrograms(): Programs {
  // Auto-maintenance would prevent the recorded alarm, or disarm it.
  const etcd = [...programCommand("etcd"), "--auto-maintenance=off"];
  return { etcd, etcdctl: programCommand("etcdctl"), etcdutl: programCommand("etcdutl") };
}

/**
 * Returns the stock binaries, building them if necessary.
 * @throws Error without a Go toolchain
 */
export function stockPrograms(): Programs {
  const { etcd, etcdctl, etcdutl } = stockBinaries("3.7");
  return { etcd: [etcd!], etcdctl: [etcdctl!], etcdutl: [etcdutl!] };
}

/**
 * Parses `--stock etcd,etcdctl` and `--etcd "node main.js"`. Programs that are not named are ours.
 */
export function choosePrograms(args: readonly string[]): {
  programs: Programs;
  ours: ReadonlySet<ProgramName>;
} {
  const value = (flag: string) => {
    const at = args.indexOf(flag);
    return at < 0 ? undefined : args[at + 1];
  };
  const stockNames = (value("--stock") ?? "").split(",");
  const stock = stockNames.some((name) => name !== "") ? stockPrograms() : undefined;
  const own = ourPrograms();
  const ours = new Set<ProgramName>();
  const choose = (name: ProgramName): readonly string[] => {
    const given = value(`--${name}`);
    if (stock !== undefined && stockNames.includes(name)) return stock[name];
    ours.add(name);
    return given === undefined ? own[name] : given.split(" ");
  };
  const programs = {
    etcd: choose("etcd"),
    etcdctl: choose("etcdctl"),
    etcdutl: choose("etcdutl"),
  };
  return { programs, ours };
}
