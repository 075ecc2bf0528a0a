// The network of the sites test. Each host is a network namespace, and this process's namespace is
// the router between them. Packets between sites pass through delay-line.ts, and faults are
// blackhole rules, so a failed link or site sends neither resets nor ICMP errors.
//
// This process reaches every host that is powered on without a delay, like a client in its site.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { addressOf, type ServerHost } from "../../integration/operate/hosts.ts";

type Site = readonly ServerHost[];

const ROUND_TRIP_MS = 20;
const ROUTER_ADDRESS = "10.0.0.1";
/** Large, because the delay line costs CPU time per packet. */
const MTU_BYTES = 9000;
/** Holds the bursts of a base backup. */
const QUEUE_PACKETS = 10_000;
const DELAY_TABLE = 100;

/** Returns a command prefix that runs a program in a host's namespace. */
export function nsenter(host: ServerHost): string[] {
  return ["nsenter", `--net=/run/netns/${host}`];
}

/** Creates the router and the hosts. The process must have been started by `runIsolated`. */
export async function createNetwork(sites: readonly Site[]): Promise<void> {
  assert.equal(process.ppid, 1, "the network must be created in the namespaces of runIsolated");
  run(`mount -t tmpfs tmpfs /run
    ip link set lo up
    ip address add ${ROUTER_ADDRESS}/32 dev lo
    echo 1 > /proc/sys/net/ipv4/ip_forward
    echo 0 | tee /proc/sys/net/ipv4/conf/{all,default}/rp_filter
    ip tuntap add wan mode tun
    ip link set wan mtu ${MTU_BYTES} txqueuelen ${QUEUE_PACKETS} up
    ip route add default dev wan table ${DELAY_TABLE}`);
  const script = fileURLToPath(new URL("delay-line.ts", import.meta.url));
  const args = [...process.execArgv, script, "wan", `${ROUND_TRIP_MS / 2}`];
  const delayLine = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
  delayLine.once("exit", () => assert.fail("the delay line exited"));
  await once(delayLine.stdout, "data");
  for (const site of sites) {
    const remoteHosts = sites.flat().filter((host) => !site.includes(host));
    for (const [from, to] of pairs(site, remoteHosts)) {
      run(`ip rule add priority 2 iif ${from} to ${addressOf(to)} table ${DELAY_TABLE}`);
    }
    powerOn(site);
  }
}

/** Drops all packets between two sites. */
export function cutLink(a: Site, b: Site): void {
  changeBlackholes("add", a, b);
}

export function repairLink(a: Site, b: Site): void {
  changeBlackholes("delete", a, b);
}

/**
 * Disconnects a site's hosts, and then kills their processes. Unlike in a real power loss, files
 * keep the writes that were not synced.
 */
export function powerOff(site: Site): void {
  const eachHost = (commands: (host: ServerHost) => string): string =>
    site.map(commands).join("\n");
  run(`${eachHost((host) => `ip route replace blackhole ${addressOf(host)}`)}
    ${eachHost((host) => `ip link delete ${host}`)}
    ${eachHost((host) => `while ip netns pids ${host} | xargs kill -KILL 2>&1; do :; done`)}
    ${eachHost((host) => `ip netns delete ${host}`)}`);
}

/** Gives a site's hosts new network stacks, which know nothing of earlier connections. */
export function powerOn(site: Site): void {
  for (const host of site) {
    run(`ip netns add ${host}
      ip link add name ${host} mtu ${MTU_BYTES} up type veth \\
        peer name eth0 mtu ${MTU_BYTES} netns ${host}
      ip -n ${host} link set lo up
      ip -n ${host} link set eth0 up
      ip -n ${host} address add ${addressOf(host)} peer ${ROUTER_ADDRESS} dev eth0
      ip -n ${host} route add default via ${ROUTER_ADDRESS}
      ip route replace ${addressOf(host)} dev ${host}`);
  }
}

function changeBlackholes(action: "add" | "delete", a: Site, b: Site): void {
  const rules = [...pairs(a, b), ...pairs(b, a)].map(
    ([from, to]) =>
      `ip rule ${action} priority 1 from ${addressOf(from)} to ${addressOf(to)} blackhole`,
  );
  run(rules.join("\n"));
}

function pairs(a: Site, b: Site): (readonly [ServerHost, ServerHost])[] {
  return a.flatMap((from) => b.map((to) => [from, to] as const));
}

function run(commands: string): void {
  execFileSync("bash", ["--norc", "-e", "-c", commands], {
    stdio: ["ignore", "ignore", "inherit"],
  });
}
