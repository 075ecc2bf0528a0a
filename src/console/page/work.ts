// The operator's drafts and reverts. They are kept outside the components, so that they survive
// navigation and a new login of the same user. They are never stored, because values can be
// secrets, so the browser asks before it leaves the page.

import { batch, computed, effect, signal } from "@preact/signals";
import { isCompacted } from "../../client/history.ts";
import type { Revert, RevertReport } from "../../client/revert.ts";
import type { KeyValue } from "../messages.ts";
import type { ValueInput } from "../value-input.ts";
import { user } from "./api.ts";
import { ownWriteCount } from "./kv.ts";

export interface Draft {
  /** The content of the field for the key's name. */
  readonly keyText: string;
  /** The version that is being edited. If undefined, the key must not exist. */
  readonly base: KeyValue | undefined;
  readonly input: ValueInput;
  /** True while its write is in flight. */
  readonly isSaving?: boolean;
}

/** The ID of the draft of a new key. Other drafts have their key as ID, which is never empty. */
export const NEW_KEY = "";

/** The edits that are not saved yet, by ID. */
export const drafts = signal<ReadonlyMap<string, Draft>>(new Map());
/** The ID of the draft whose editor is on the screen. */
export const visibleDraft = signal<string | undefined>(undefined);

export function setDraft(id: string, draft: Draft | undefined): void {
  const next = new Map(drafts.peek());
  if (draft === undefined) next.delete(id);
  else next.set(id, draft);
  drafts.value = next;
}

export interface PlannedRevert {
  readonly prefix: string;
  readonly revision: number;
  readonly revert: Revert;
  readonly plan: RevertReport;
  /** Aborts the requests of `revert`. */
  readonly controller: AbortController;
}

export type RevertState =
  | { readonly kind: "running"; readonly doneCount: number }
  | { readonly kind: "finished" }
  | { readonly kind: "incomplete"; readonly reason: string; readonly isCompacted: boolean };

/** The reverts that are running, or whose result the operator has not dismissed. */
export const reverts = signal<ReadonlyMap<PlannedRevert, RevertState>>(new Map());

export function startRevert(planned: PlannedRevert): void {
  const { revert, controller } = planned;
  const setState = (state: RevertState): void => {
    if (reverts.peek().has(planned)) reverts.value = new Map(reverts.peek()).set(planned, state);
  };
  reverts.value = new Map(reverts.peek()).set(planned, { kind: "running", doneCount: 0 });
  void revert
    .apply((doneCount) => setState({ kind: "running", doneCount }))
    .then(
      () => setState({ kind: "finished" }),
      (error: Error) => {
        const reason = controller.signal.aborted ? "You stopped it." : error.message;
        setState({ kind: "incomplete", reason, isCompacted: isCompacted(error) });
      },
    )
    .then(() => ownWriteCount.value++);
}

export function dismissRevert(planned: PlannedRevert): void {
  reverts.value = new Map([...reverts.peek()].filter(([other]) => other !== planned));
}

export const hasUnfinishedWork = computed(
  () => drafts.value.size > 0 || [...reverts.value.values()].some(({ kind }) => kind === "running"),
);

export function discardWork(): void {
  for (const { controller } of reverts.peek().keys()) controller.abort();
  batch(() => {
    drafts.value = new Map();
    reverts.value = new Map();
  });
}

// One user must not see another's work.
let owner: string | undefined;
effect(() => {
  const name = user.value;
  if (name === undefined) return;
  if (owner !== undefined && name !== owner) discardWork();
  owner = name;
});

addEventListener("beforeunload", (event) => {
  if (hasUnfinishedWork.peek()) event.preventDefault();
});
