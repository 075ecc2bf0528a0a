// Shows the operator's reverts and unsaved drafts (work.ts) at the top of every page.

import { useEffect, useRef } from "preact/hooks";
import { countOf } from "../../base/english.ts";
import {
  compactedText,
  type ReportSection,
  resultText,
  skipSections,
  writeCount,
} from "../../client/revert.ts";
import { formatCount } from "../format.ts";
import { formatKey } from "../value-text.ts";
import { ConfirmButton, ErrorMessage, pageUrl } from "./components.tsx";
import {
  dismissRevert,
  drafts,
  NEW_KEY,
  type PlannedRevert,
  type RevertState,
  reverts,
  setDraft,
  visibleDraft,
} from "./work.ts";

export function WorkList() {
  const hiddenDrafts = [...drafts.value].filter(([id]) => id !== visibleDraft.value);
  return (
    <>
      {[...reverts.value].map(([planned, state]) => (
        <RevertStatus key={planned} planned={planned} state={state} />
      ))}
      {hiddenDrafts.map(([id, { keyText, isSaving }]) => (
        <div key={id} class="card work">
          <div class="toolbar">
            <p>
              Unsaved draft of {id === NEW_KEY && "the new key "}
              <span class="code">{keyText}</span>
            </p>
            <div class="actions">
              <a href={id === NEW_KEY ? "#/keys/?new" : pageUrl("keys/at", id)}>Continue editing</a>
              {isSaving ? (
                <span class="note">Saving…</span>
              ) : (
                <ConfirmButton
                  label="Discard"
                  question="Discard this draft?"
                  onConfirm={async () => setDraft(id, undefined)}
                />
              )}
            </div>
          </div>
        </div>
      ))}
    </>
  );
}

function RevertStatus(props: { readonly planned: PlannedRevert; readonly state: RevertState }) {
  const { planned, state } = props;
  const { prefix, revision, revert, plan, controller } = planned;
  const card = useRef<HTMLDivElement>(null);
  useEffect(() => card.current!.scrollIntoView({ block: "nearest" }), []);
  return (
    <div class="card work revert" ref={card}>
      <div class="toolbar">
        <h2>
          Revert of {prefix === "" ? "all keys" : <span class="code">{formatKey(prefix)}*</span>} to
          revision {revision}
        </h2>
        {state.kind === "running" ? (
          <ConfirmButton
            label="Stop"
            question="Leave the prefix partly reverted?"
            onConfirm={async () => controller.abort()}
          />
        ) : (
          <button type="button" onClick={() => dismissRevert(planned)}>
            Dismiss
          </button>
        )}
      </div>
      <p role="status">
        {state.kind === "running"
          ? `Wrote ${formatCount(state.doneCount)} of ${countOf(writeCount(plan), "key")}… Keep this tab open.`
          : resultText(revert.result)}
      </p>
      {state.kind === "incomplete" && (
        <ErrorMessage
          message={`The revert is incomplete. ${state.reason} More keys may have been written. ${state.isCompacted ? compactedText(revision) : `It is safe to repeat for revision ${revision}.`}`}
        />
      )}
      {state.kind !== "running" && <Sections sections={skipSections(revert.result)} />}
    </div>
  );
}

export function Sections({ sections }: { readonly sections: readonly ReportSection[] }) {
  return (
    <>
      {sections.map(({ outcome, heading, keys, unlistedCount }) => (
        <section key={outcome}>
          <h3 class={outcome === "delete" ? "error" : undefined}>{heading}</h3>
          <ul>
            {keys.map((key) => (
              <li key={key} class="code">
                {formatKey(key)}
              </li>
            ))}
            {unlistedCount > 0 && <li class="note">and {formatCount(unlistedCount)} more</li>}
          </ul>
        </section>
      ))}
    </>
  );
}
