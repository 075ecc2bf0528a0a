// Whether the cluster is well, and what to do if it is not.

import { signal } from "@preact/signals";
import { spanText } from "../../../base/duration-text.ts";
import { dayText, momentText } from "../figures.ts";
import { type Int64, int, type Live, now, useLive } from "./member.ts";
import { Command, Empty, Loaded, Section, Share, Size, sentence } from "./parts.tsx";
import { type History, Plots } from "./plots.tsx";

export interface Status {
  readonly header: { readonly member_id?: string };
  readonly verdict: string;
  readonly summary: string;
  readonly unix_ms: string;
  readonly may_fail?: number;
  readonly members?: readonly MemberHealth[];
  readonly limits?: readonly Limit[];
  readonly troubles?: readonly Trouble[];
}

interface MemberHealth {
  readonly id: string;
  readonly name?: string;
  readonly client_urls?: readonly string[];
  readonly role?: string;
  readonly reachable?: boolean;
  readonly seen_ms_ago?: Int64;
  readonly version?: string;
  readonly quorate_version?: string;
  readonly lag?: Int64;
  readonly db_size?: Int64;
  readonly db_size_in_use?: Int64;
  readonly revision?: Int64;
  readonly fingerprint?: string;
  readonly compared_index?: Int64;
  readonly differs?: boolean;
}

interface Limit {
  readonly kind: string;
  readonly subject?: string;
  readonly used?: Int64;
  readonly total?: Int64;
  readonly unit?: string;
  readonly reached_in_ms?: Int64;
  readonly text?: string;
}

interface Trouble {
  readonly severity: string;
  readonly text: string;
  readonly cause?: string;
  readonly commands?: readonly string[];
  readonly page?: string;
}

interface Actions {
  readonly self_care?: string;
  readonly actions?: readonly CareAction[];
}

interface CareAction {
  readonly unix_ms: string;
  readonly action: string;
  readonly reason?: string;
  readonly result?: string;
  readonly bytes_before?: Int64;
  readonly bytes_after?: Int64;
}

const ACTIONS_MS = 30_000;
/** How many of the latest actions are shown. */
const ACTIONS_MAX = 8;

export function Overview({ status }: { readonly status: Live<Status> }) {
  return (
    <Loaded live={status}>
      {(data) => (
        <>
          <ClusterStatus status={data} />
          <Activity />
          <SelfCare />
        </>
      )}
    </Loaded>
  );
}

export function ClusterStatus({ status }: { readonly status: Status }) {
  return (
    <>
      <Verdict status={status} />
      {status.troubles?.map((trouble) => (
        <TroubleCard key={trouble.text} trouble={trouble} status={status} />
      ))}
      <Members members={status.members ?? []} />
      <Limits status={status} />
    </>
  );
}

function Verdict({ status }: { readonly status: Status }) {
  return (
    <div class={`verdict ${status.verdict}`} role="status">
      <h1>{status.summary}</h1>
      {status.may_fail === -1 && (
        <p class="note">
          Without a majority nothing can be written. This member shows what it knows itself.
        </p>
      )}
    </div>
  );
}

const namesOf = ({ members = [] }: Status): string[] => members.map(({ name = "" }) => name);

function TroubleCard(props: { readonly trouble: Trouble; readonly status: Status }) {
  const { trouble, status } = props;
  const { severity, text, cause = "", commands = [], page = "" } = trouble;
  return (
    <article class={`trouble-card ${severity}`}>
      <h2>{sentence(text, namesOf(status))}</h2>
      {cause !== "" && <p>{sentence(cause, namesOf(status))}</p>}
      {commands.map((command) => (
        <Command key={command} text={command} />
      ))}
      {page !== "" && <p class="note">The manual has more: {page}</p>}
    </article>
  );
}

function Members({ members }: { readonly members: readonly MemberHealth[] }) {
  const indexes = members.map((one) => int(one.compared_index)).filter((index) => index > 0);
  const note =
    indexes.length < 2 ? undefined : `Data compared after log entry ${Math.max(...indexes)}`;
  return (
    <Section title="Members" note={note}>
      <div class="wide">
        <table>
          <thead>
            <tr>
              <th>Name</th>
              <th>Role</th>
              <th class="number">Behind</th>
              <th class="number">Database</th>
              <th class="extra">Version</th>
              <th class="number extra">Revision</th>
              <th class="extra">Fingerprint</th>
            </tr>
          </thead>
          <tbody>
            {members.map((member) => (
              <MemberRow key={member.id} member={member} />
            ))}
          </tbody>
        </table>
      </div>
    </Section>
  );
}

function MemberRow({ member }: { readonly member: MemberHealth }) {
  const { name, client_urls = [], role = "", reachable, version = "", quorate_version } = member;
  const seenMs = int(member.seen_ms_ago);
  const lag = int(member.lag);
  const differs = member.differs === true ? "bad" : "";
  const lost = seenMs < 0 ? "does not respond" : `silent for ${spanText(seenMs)}`;
  return (
    <tr>
      <th scope="row" title={client_urls.join(", ")}>
        {name === undefined || name === "" ? BigInt(member.id).toString(16) : name}
      </th>
      <td>{reachable === true ? role || "unknown" : <span class="bad">{lost}</span>}</td>
      <td class="number">{lag < 0 ? "–" : lag === 0 ? "0" : `${lag} entries`}</td>
      <td class="number">
        {int(member.db_size) === 0 ? "–" : <Size bytes={int(member.db_size)} />}
      </td>
      <td class="extra">
        {version}
        {quorate_version !== undefined && <span class="note"> Quorate {quorate_version}</span>}
      </td>
      <td class={`number extra ${differs}`}>{int(member.revision) || "–"}</td>
      <td class={`extra code ${differs}`}>{member.fingerprint || "–"}</td>
    </tr>
  );
}

/** A limit that is used this much is shown even without a date, as by the alert EtcdLimitNear. */
const NEARLY_FULL = 0.9;

function isNearlyFull({ used, total }: Limit): boolean {
  return int(total) > 0 && int(used) >= NEARLY_FULL * int(total);
}

function Limits({ status }: { readonly status: Status }) {
  const { limits = [] } = status;
  const near = limits.filter((limit) => int(limit.reached_in_ms) >= 0 || isNearlyFull(limit));
  const far = limits.filter((limit) => !near.includes(limit));
  return (
    <Section title="Limits" note="At today’s rate">
      {near.length === 0 ? (
        <Empty>No limit will be reached soon.</Empty>
      ) : (
        <LimitList limits={near} status={status} />
      )}
      {far.length > 0 && (
        <details class="far">
          <summary>Not in sight: {far.length}</summary>
          <LimitList limits={far} status={status} />
        </details>
      )}
    </Section>
  );
}

function LimitList(props: { readonly limits: readonly Limit[]; readonly status: Status }) {
  return (
    <ul class="limits">
      {props.limits.map((limit) => (
        <LimitRow key={`${limit.kind} ${limit.subject}`} limit={limit} status={props.status} />
      ))}
    </ul>
  );
}

const LIMIT_NAMES: Readonly<Record<string, string>> = {
  ...{ quota: "Quota of the store", "prefix-quota": "Quota of a prefix", disk: "Disk" },
  ...{ memory: "Memory", connections: "Connections", certificate: "Certificate", backup: "Backup" },
};

function LimitRow({ limit, status }: { readonly limit: Limit; readonly status: Status }) {
  const reachedInMs = int(limit.reached_in_ms);
  const [used, total] = [int(limit.used), int(limit.total)];
  const isTight = reachedInMs < 0 && isNearlyFull(limit);
  return (
    <li>
      <div class="limit-name">
        {LIMIT_NAMES[limit.kind] ?? limit.kind} <span class="note">{limit.subject}</span>
      </div>
      <Share part={used} whole={total} level={isTight ? "watch" : levelOf(reachedInMs)} />
      <div class="limit-when">{isTight ? "nearly full" : whenText(reachedInMs)}</div>
      <p class="note">{sentence(limit.text ?? "", namesOf(status))}</p>
    </li>
  );
}

const DAY_MS = 86_400_000;

function levelOf(reachedInMs: number): "" | "watch" | "trouble" {
  if (reachedInMs < 0 || reachedInMs > 14 * DAY_MS) return "";
  return reachedInMs > 3 * DAY_MS ? "watch" : "trouble";
}

function whenText(reachedInMs: number): string {
  if (reachedInMs < 0) return "not in sight";
  if (reachedInMs === 0) return "reached";
  return `in ${spanText(reachedInMs)}, ${dayText(now.peek() + reachedInMs, now.peek())}`;
}

const span = signal<"hour" | "day">("hour");
const HISTORY_MS = { hour: 15_000, day: 300_000 };

function Activity() {
  const history = useLive<History>("care/history", { window: span.value }, HISTORY_MS[span.value]);
  const choice = (name: "hour" | "day") => (
    <button
      type="button"
      class="quiet"
      aria-pressed={span.value === name}
      onClick={() => {
        span.value = name;
      }}
    >
      Last {name}
    </button>
  );
  return (
    <Section
      title="This member"
      note={<div class="choices">{[choice("hour"), choice("day")]}</div>}
    >
      <Loaded live={history}>{(data) => <Plots history={data} />}</Loaded>
    </Section>
  );
}

const MODES: Readonly<Record<string, string>> = {
  on: "This member compacts and defragments by itself.",
  observe: "This member only reports what it would do (--self-care=observe).",
  off: "Compaction and defragmentation are left to you (--self-care=off).",
};

function SelfCare() {
  const live = useLive<Actions>("care/actions", {}, ACTIONS_MS);
  return (
    <Section title="Self-care" note={MODES[live.data?.self_care ?? ""]}>
      <Loaded live={live}>
        {({ actions = [] }) =>
          actions.length === 0 ? (
            <Empty>Nothing had to be done since this member started.</Empty>
          ) : (
            <ul class="actions">
              {actions
                .slice(-ACTIONS_MAX)
                .reverse()
                .map((action) => (
                  <ActionRow key={`${action.unix_ms} ${action.action}`} action={action} />
                ))}
            </ul>
          )
        }
      </Loaded>
    </Section>
  );
}

function ActionRow({ action }: { readonly action: CareAction }) {
  const freed = int(action.bytes_before) - int(action.bytes_after);
  return (
    <li>
      <time>{momentText(int(action.unix_ms), now.peek())}</time>
      <div>
        <strong>{action.action}</strong> {action.result}
        {freed > 0 && (
          <>
            , freed <Size bytes={freed} />
          </>
        )}
        <p class="note">{action.reason}</p>
      </div>
    </li>
  );
}
