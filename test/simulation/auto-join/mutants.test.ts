// Injects bugs into auto-join, to show that each check of the random simulation can fail.

// @nightly because some bugs need many seeds.

import assert from "node:assert/strict";
import { test } from "node:test";
import { EvictionMonitor } from "../../../src/additions/auto-join/eviction-monitor.ts";
import { JoinChannel, type PeerState } from "../../../src/additions/auto-join/protocol.ts";
import { IdentityFile } from "../../../src/server/cluster/identity-file.ts";
import { Membership } from "../../../src/server/cluster/membership.ts";
import { AutoJoinFeature, Rule } from "../features/auto-join.ts";
import { combine, replace } from "../mutants/replace.ts";
import { JoinSimulation } from "./simulation.ts";

const MAX_SEEDS = 1000;

interface Mutant {
  readonly name: string;
  readonly violates: string;
  /** Injects the bug, and returns a function that removes it. */
  readonly inject: () => () => void;
}

/** Makes `etcd init` start over after each outcome, as a supervisor would. */
function repeatInit(): () => void {
  return replace(AutoJoinFeature.prototype, "init", (init) => {
    return function (this: AutoJoinFeature, options) {
      return init.call(this, { ...options, onOutcome: () => this.init() });
    };
  });
}

const MUTANTS: readonly Mutant[] = [
  {
    name: "etcd init runs again by itself",
    violates: Rule.OneCluster,
    inject: repeatInit,
  },
  {
    name: "the identity file remains usable after the WAL was created",
    violates: Rule.OneLogPerId,
    inject: () => replace(IdentityFile.prototype, "markUsed", () => () => {}),
  },
  {
    name: "a delayed admission is not verified by probing the peer URL",
    violates: Rule.NoRemoval,
    inject: () => {
      // Each channel responds to its own probe with the member that last asked it for admission.
      const joiners = new WeakMap<JoinChannel, PeerState>();
      const restoreReceive = replace(JoinChannel.prototype, "receive", (receive) => {
        return function (this: JoinChannel, request, respond, handle) {
          receive.call(this, request, respond, (join, done) => {
            const state = { isEmpty: true, ticket: 0n, self: join.members[0]! } as const;
            if (join.action === "admit") joiners.set(this, state);
            handle(join, done);
          });
        };
      });
      const restoreSend = replace(JoinChannel.prototype, "send", (send) => {
        return function* (this: JoinChannel, urls, request) {
          const joiner = request.action === "probe" ? joiners.get(this) : undefined;
          return joiner ?? (yield* send.call(this, urls, request));
        };
      });
      return combine(restoreReceive, restoreSend);
    },
  },
  {
    name: "a second cluster lacks the writes of the first",
    violates: Rule.NoLostWrite,
    inject: repeatInit,
  },
  {
    name: "an evicted member does not join again",
    violates: Rule.Heals,
    inject: () => replace(EvictionMonitor.prototype, "run", () => function* () {}),
  },
  {
    name: "a learner is never promoted",
    violates: Rule.Heals,
    inject: () => replace(Membership.prototype, "promote", () => () => {}),
  },
];

for (const { name, violates, inject } of MUTANTS) {
  test(`the simulation detects that ${name}`, (context) => {
    context.after(inject());
    for (let seed = 1; seed <= MAX_SEEDS; seed++) {
      const simulation = new JoinSimulation(seed);
      try {
        simulation.run();
      } catch {
        // The bug has crashed a member. Only the violations before the crash count.
      }
      if (simulation.cluster.checks.violations.has(violates)) {
        context.diagnostic(`seed ${seed} violates "${violates}"`);
        return;
      }
    }
    assert.fail(`none of ${MAX_SEEDS} seeds violates "${violates}"`);
  });
}
