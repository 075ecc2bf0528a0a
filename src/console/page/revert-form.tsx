// Reverts the keys under a prefix to an earlier time or revision that has not been compacted yet.
// The algorithm is the one that `etcdctl revert` uses (client/revert.ts). The form makes the
// plan. Once confirmed, the revert runs in work.ts, independently of the form.

import { useEffect, useRef, useState } from "preact/hooks";
import { countOf } from "../../base/english.ts";
import { humanSize } from "../../base/human-size.ts";
import { isCompacted } from "../../client/history.ts";
import {
  planSections,
  REVERT_ACTIONS,
  Revert,
  type RevertAction,
  writeCount,
} from "../../client/revert.ts";
import {
  type Ambiguity,
  ambiguityText,
  candidatesOf,
  clockSkewText,
  findAmbiguity,
} from "../../client/revert-time.ts";
import { capitalize } from "../format.ts";
import { formatKey } from "../value-text.ts";
import { Choice, ConfirmButton, ErrorMessage } from "./components.tsx";
import { listChanges, oldestRevision, openRevertStore, revisionAt } from "./kv.ts";
import { type PlannedRevert, startRevert } from "./work.ts";
import { Sections } from "./work-list.tsx";

const MAX_LISTED_KEYS = 100;
const DEFAULT_AGE_MS = 10 * 60_000;

const TARGET_KINDS = [
  ["time", "Time"],
  ["revision", "Revision"],
] as const;

const ACTION_LABELS: Readonly<Record<RevertAction, string>> = {
  restore: "Restore deleted keys",
  overwrite: "Overwrite changed keys",
  delete: "Delete keys created since then",
};

interface Settings {
  readonly kind: "time" | "revision";
  /** The values of the two input fields. */
  readonly time: string;
  readonly revision: string;
  readonly actions: readonly RevertAction[];
}

interface Preview extends PlannedRevert {
  /** A message on the clock that the requested time refers to, or "". */
  readonly clockNote: string;
}

async function findRevision(
  prefix: string,
  settings: Settings,
  signal: AbortSignal,
): Promise<Pick<Preview, "revision" | "clockNote"> | Ambiguity> {
  if (settings.kind === "revision") return { revision: Number(settings.revision), clockNote: "" };
  // The time was entered on the browser's clock, so send its age, in case the member's clock
  // differs.
  const sentUnixMs = Date.now();
  const request = { age_ms: sentUnixMs - new Date(settings.time).getTime() };
  const samples = await revisionAt(request, signal);
  const memberUnixMs = samples.nowUnixMs;
  const skew = clockSkewText({ memberUnixMs, sentUnixMs, receivedUnixMs: Date.now() });
  const ambiguity = await findAmbiguity(samples, (upTo) => listChanges(prefix, upTo, signal));
  const clockNote =
    skew === undefined
      ? ""
      : `The member's clock is ${skew} your browser's. The time refers to your browser's clock.`;
  return ambiguity ?? { revision: samples.revision, clockNote };
}

async function loadPreview(
  prefix: string,
  settings: Settings,
  {
    controller,
    onProgress,
  }: { readonly controller: AbortController; readonly onProgress: (readBytes: number) => void },
): Promise<Preview | Ambiguity> {
  const { signal } = controller;
  const target = await findRevision(prefix, settings, signal);
  if ("samples" in target) return target;
  let readBytes = 0;
  const onRead = (bytes: number): void => onProgress((readBytes += bytes));
  const store = await openRevertStore(prefix, target.revision, { abort: signal, onRead });
  const revert = new Revert(store, {
    prefix,
    actions: settings.actions,
    detachExpiredLeases: false,
    maxListedKeys: MAX_LISTED_KEYS,
  });
  return { ...target, prefix, revert, controller, plan: await revert.plan() };
}

/** Adds what the member's error leaves out: how far back the history reaches. */
async function failureText(prefix: string, error: Error, signal: AbortSignal): Promise<string> {
  if (!isCompacted(error)) return error.message;
  const oldest = await oldestRevision(prefix, signal).then(
    (revision) => ` The oldest usable revision is ${revision}.`,
    () => "",
  );
  return `The history has been compacted since then.${oldest} To go back further, run etcdctl revert, which can read backups.`;
}

/** Formats a time as the value of a datetime-local input. */
function localTimeValue(unixMs: number): string {
  const offsetMs = new Date(unixMs).getTimezoneOffset() * 60_000;
  return new Date(unixMs - offsetMs).toISOString().slice(0, 19);
}

export function RevertForm(props: { readonly prefix: string; readonly onClose: () => void }) {
  const { prefix } = props;
  const [settings, setSettings] = useState<Settings>({
    kind: "time",
    time: localTimeValue(Date.now() - DEFAULT_AGE_MS),
    revision: "",
    actions: REVERT_ACTIONS,
  });
  const [preview, setPreview] = useState<Preview>();
  const [ambiguity, setAmbiguity] = useState<Ambiguity>();
  const [activity, setActivity] = useState<string>();
  const [error, setError] = useState<string>();
  const controller = useRef(new AbortController());
  useEffect(() => () => controller.current.abort(), []);
  const reset = (): void => {
    setPreview(undefined);
    setAmbiguity(undefined);
    setError(undefined);
  };
  // A plan is valid only for the settings from which it was made.
  const update = (changes: Partial<Settings>): void => {
    setSettings({ ...settings, ...changes });
    reset();
  };
  const toggle = (toggled: RevertAction): void => {
    // Flips `toggled`, and leaves the other actions as they are.
    const isOn = (action: RevertAction) =>
      settings.actions.includes(action) !== (action === toggled);
    update({ actions: REVERT_ACTIONS.filter(isOn) });
  };
  const showPlan = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    reset();
    setActivity("Comparing the keys…");
    const { current } = controller;
    const onProgress = (readBytes: number): void =>
      setActivity(`Comparing the keys… ${humanSize(readBytes)} read.`);
    await loadPreview(prefix, settings, { controller: current, onProgress }).then(
      (found) => ("samples" in found ? setAmbiguity(found) : setPreview(found)),
      async (reason: Error) => setError(await failureText(prefix, reason, current.signal)),
    );
    setActivity(undefined);
  };
  const apply = async (confirmed: Preview): Promise<void> => {
    // The revert keeps the old controller, so that closing the form does not abort it.
    controller.current = new AbortController();
    startRevert(confirmed);
    props.onClose();
  };
  return (
    <div class="revert">
      <h2>Revert {prefix === "" ? "all keys" : <span class="code">{formatKey(prefix)}*</span>}</h2>
      <form onSubmit={showPlan}>
        <fieldset disabled={activity !== undefined} aria-label="Revert settings">
          <Choice
            label="Revert by time or revision"
            options={TARGET_KINDS}
            value={settings.kind}
            onChange={(kind) => update({ kind })}
          />
          <label>
            {settings.kind === "time" ? "Revert to local time" : "Revert to revision"}
            <input
              key={settings.kind}
              {...(settings.kind === "time"
                ? { type: "datetime-local" }
                : { type: "number", min: 1 })}
              step={1}
              required
              value={settings[settings.kind]}
              onInput={(event) => update({ [settings.kind]: event.currentTarget.value })}
            />
          </label>
          {REVERT_ACTIONS.map((action) => (
            <label key={action} class="checkbox">
              <input
                type="checkbox"
                checked={settings.actions.includes(action)}
                onChange={() => toggle(action)}
              />
              {ACTION_LABELS[action]}
            </label>
          ))}
        </fieldset>
        <div class="actions">
          <button type="submit" class="primary" disabled={activity !== undefined}>
            Show plan
          </button>
          <button type="button" onClick={props.onClose}>
            Close
          </button>
        </div>
      </form>
      <p role="status">{activity ?? (preview && statusText(preview))}</p>
      <ErrorMessage message={error} />
      {ambiguity !== undefined && (
        <Candidates
          ambiguity={ambiguity}
          onChoose={(revision) => update({ kind: "revision", revision: String(revision) })}
        />
      )}
      {preview !== undefined && activity === undefined && (
        <>
          <Sections sections={planSections(preview.plan)} />
          {writeCount(preview.plan) > 0 && (
            <ConfirmButton
              label="Revert"
              question={`Revert ${countOf(writeCount(preview.plan), "key")}?`}
              onConfirm={() => apply(preview)}
            />
          )}
        </>
      )}
    </div>
  );
}

function statusText({ plan, revision, clockNote }: Preview): string {
  const count = countOf(writeCount(plan), "key");
  return `Reverting to revision ${revision} would write ${count}. ${clockNote}`;
}

function Candidates(props: {
  readonly ambiguity: Ambiguity;
  readonly onChoose: (revision: number) => void;
}) {
  const { candidates, isCutOff } = candidatesOf(props.ambiguity, formatKey);
  return (
    <section>
      <ErrorMessage message={`${capitalize(ambiguityText(props.ambiguity))}.`} />
      <h3>Choose a revision</h3>
      <ul>
        {candidates.map(({ revision, description }) => (
          <li key={revision}>
            <button type="button" onClick={() => props.onChoose(revision)}>
              Revision {revision}
            </button>{" "}
            {description}
          </li>
        ))}
      </ul>
      <p class="note">
        {isCutOff && "The Changes page lists the revisions between the first two. "}
        With continuous backup, <span class="code">etcdctl revert --to-time</span> finds the exact
        revision.
      </p>
    </section>
  );
}
