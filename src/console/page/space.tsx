// What fills the store, by prefix, and why.

import { useEffect } from "preact/hooks";
import { spanText } from "../../base/duration-text.ts";
import { countText } from "../figures.ts";
import { keyText } from "../value-text.ts";
import { characters, type Int64, int, useLive } from "./member.ts";
import {
  addressOf,
  Empty,
  KeyLink,
  Loaded,
  Path,
  Section,
  Share,
  Size,
  sentence,
} from "./parts.tsx";

interface Usage {
  readonly prefixes?: readonly PrefixUsage[];
  readonly largest?: readonly KeyUsage[];
  readonly most_written?: readonly KeyUsage[];
  readonly findings?: readonly Finding[];
  readonly uptime_ms?: Int64;
}

interface PrefixUsage {
  readonly prefix?: string;
  readonly keys?: Int64;
  readonly live_bytes?: Int64;
  readonly history_bytes?: Int64;
  readonly creates?: Int64;
  readonly updates?: Int64;
  readonly deletes?: Int64;
  readonly written_bytes?: Int64;
}

interface KeyUsage {
  readonly key: string;
  readonly bytes?: Int64;
  readonly version?: Int64;
}

interface Finding {
  readonly pattern: string;
  readonly subject?: string;
  readonly text: string;
  readonly advice?: string;
}

interface Forecast {
  readonly window_ms?: Int64;
  readonly db_size?: Int64;
  readonly db_size_in_use?: Int64;
  readonly db_size_quota?: Int64;
  readonly live_bytes?: Int64;
  readonly history_bytes?: Int64;
  readonly in_use_bytes_per_hour?: Int64;
  readonly exhausted_in_ms?: Int64;
  readonly next_action?: string;
}

interface Quotas {
  readonly quotas?: readonly {
    readonly prefix?: string;
    readonly max_bytes?: Int64;
    readonly max_keys?: Int64;
    readonly bytes?: Int64;
    readonly keys?: Int64;
    readonly problem?: string;
  }[];
}

/** The member looks at all keys to find the largest, so this is not often. */
const EVERY_MS = 30_000;
const ROWS_MAX = 100;
/** A rate that was measured for a shorter time says little. */
const RATE_MS = 600_000;
const KEYS_MAX = 10;

export function Space({ place }: { readonly place: string }) {
  const prefix = decodeURIComponent(place);
  const usage = useLive<Usage>("admin/usage", { prefix: btoa(prefix), depth: 1 }, EVERY_MS);
  const rewritten = (usage.data?.most_written ?? []).filter(({ version }) => int(version) > 1);
  return (
    <>
      <StoreSize />
      <Loaded live={usage}>
        {(data) => (
          <>
            {data.findings?.map((finding) => (
              <article key={finding.text} class="trouble-card watch">
                {finding.subject !== undefined && (
                  <h2>
                    <KeyLink name={characters(finding.subject)} />
                  </h2>
                )}
                <p>{sentence(finding.text)}.</p>
                {finding.advice !== undefined && <p>{sentence(finding.advice)}.</p>}
              </article>
            ))}
            <Prefixes rows={data.prefixes ?? []} uptimeMs={int(data.uptime_ms)} />
            <Quotas />
            <div class="columns">
              <TopKeys title="Largest values" keys={data.largest ?? []} by="bytes" />
              <TopKeys title="Most often written" keys={rewritten} by="version" />
            </div>
          </>
        )}
      </Loaded>
    </>
  );
}

function StoreSize() {
  const forecast = useLive<Forecast>("admin/forecast", {}, EVERY_MS);
  return (
    <Section title="Store">
      <Loaded live={forecast}>{(data) => <StoreBar forecast={data} />}</Loaded>
    </Section>
  );
}

function StoreBar({ forecast }: { readonly forecast: Forecast }) {
  const [live, history] = [int(forecast.live_bytes), int(forecast.history_bytes)];
  const [inUse, file] = [int(forecast.db_size_in_use), int(forecast.db_size)];
  const quota = int(forecast.db_size_quota);
  const whole = Math.max(quota, file, 1);
  const parts = [
    { name: "newest versions", bytes: live },
    { name: "older versions", bytes: history },
    { name: "index and pages", bytes: Math.max(0, inUse - live - history) },
    { name: "free in the file", bytes: Math.max(0, file - inUse) },
  ];
  const perHour = int(forecast.in_use_bytes_per_hour);
  const exhaustedInMs = int(forecast.exhausted_in_ms);
  return (
    <>
      <div class="stack" aria-hidden="true">
        {parts.map(({ name, bytes }) => (
          <span key={name} style={{ width: `${(bytes / whole) * 100}%` }} />
        ))}
      </div>
      <ul class="legend">
        {parts.map(({ name, bytes }) => (
          <li key={name}>
            <Size bytes={bytes} /> {name}
          </li>
        ))}
        <li>
          {quota > 0 ? (
            <>
              of <Size bytes={quota} />
            </>
          ) : (
            "no quota"
          )}
        </li>
      </ul>
      <p class="note">
        {int(forecast.window_ms) < RATE_MS ? (
          "It is too early to tell how fast it grows. "
        ) : perHour > 0 ? (
          <>
            Grows by <Size bytes={perHour} /> an hour.{" "}
            {exhaustedInMs >= 0 &&
              `At this rate the quota is reached in ${spanText(exhaustedInMs)}. `}
          </>
        ) : (
          "Does not grow. "
        )}
        {forecast.next_action !== undefined && `Next: ${forecast.next_action}`}
      </p>
    </>
  );
}

const sizeOf = (row: PrefixUsage): number => int(row.live_bytes) + int(row.history_bytes);
const writesOf = (row: PrefixUsage): number =>
  int(row.creates) + int(row.updates) + int(row.deletes);

function Prefixes(props: { readonly rows: readonly PrefixUsage[]; readonly uptimeMs: number }) {
  const { rows, uptimeMs } = props;
  const [top = {}, ...below] = rows;
  const name = characters(top.prefix);
  // A directory that contains only another one is not worth a click.
  const isPassage = below.length === 1 && below[0]!.keys === top.keys;
  const only = isPassage ? below[0]!.prefix : undefined;
  useEffect(() => {
    if (only !== undefined) location.replace(addressOf("space", characters(only)));
  }, [only]);
  if (sizeOf(top) === 0) {
    return (
      <Section title="By prefix">
        <Empty>The store is empty.</Empty>
      </Section>
    );
  }
  const sorted = below.toSorted((a, b) => sizeOf(b) - sizeOf(a));
  return (
    <Section title="By prefix" note={`Growth and writes of the last ${spanText(uptimeMs)}`}>
      <Path name={name} view="space" />
      <div class="wide">
        <table>
          <thead>
            <tr>
              <th>Prefix</th>
              <th class="extra bar" />
              <th class="number">Size</th>
              <th class="number">History</th>
              <th class="number">Keys</th>
              <th class="number extra">Growth</th>
              <th class="number extra">Writes</th>
              <th class="number extra">Written</th>
            </tr>
          </thead>
          <tbody>
            {sorted.slice(0, ROWS_MAX).map((row) => (
              <PrefixRow key={row.prefix} row={row} parent={name} whole={sizeOf(top)} />
            ))}
            <DirectRow top={top} below={below} />
          </tbody>
        </table>
      </div>
      {sorted.length > ROWS_MAX && (
        <p class="note">{countText(sorted.length - ROWS_MAX)} smaller ones are not shown.</p>
      )}
    </Section>
  );
}

function PrefixRow(props: {
  readonly row: PrefixUsage;
  readonly parent: string;
  readonly whole: number;
}) {
  const { row, parent, whole } = props;
  const prefix = characters(row.prefix);
  return (
    <tr>
      <th scope="row">
        <a class="code" href={addressOf("space", prefix)}>
          {keyText(prefix.slice(parent.length))}
        </a>
      </th>
      <td class="extra">
        <span class="share plain">
          <span style={{ width: `${(sizeOf(row) / whole) * 100}%` }} />
        </span>
      </td>
      <UsageCells row={row} />
    </tr>
  );
}

function UsageCells({ row }: { readonly row: PrefixUsage }) {
  const grown = int(row.creates) - int(row.deletes);
  return (
    <>
      <td class="number">
        <Size bytes={sizeOf(row)} />
      </td>
      <td class="number">
        {int(row.history_bytes) === 0 ? "–" : <Size bytes={int(row.history_bytes)} />}
      </td>
      <td class="number">{countText(int(row.keys))}</td>
      <td class="number extra">
        {grown === 0 ? "–" : `${grown > 0 ? "+" : ""}${countText(grown)}`}
      </td>
      <td class="number extra">{writesOf(row) === 0 ? "–" : countText(writesOf(row))}</td>
      <td class="number extra">
        {int(row.written_bytes) === 0 ? "–" : <Size bytes={int(row.written_bytes)} />}
      </td>
    </>
  );
}

/** What lies directly in a directory, not in another one below it. */
function DirectRow(props: { readonly top: PrefixUsage; readonly below: readonly PrefixUsage[] }) {
  const { top, below } = props;
  const rest = (of: (row: PrefixUsage) => number): string =>
    String(of(top) - below.reduce((sum, row) => sum + of(row), 0));
  const row: PrefixUsage = {
    keys: rest((one) => int(one.keys)),
    live_bytes: rest((one) => int(one.live_bytes)),
    history_bytes: rest((one) => int(one.history_bytes)),
    creates: rest((one) => int(one.creates)),
    updates: rest((one) => int(one.updates)),
    deletes: rest((one) => int(one.deletes)),
    written_bytes: rest((one) => int(one.written_bytes)),
  };
  if (sizeOf(row) === 0) return null;
  return (
    <tr>
      <th scope="row">{below.length === 0 ? "all keys" : "other keys"}</th>
      <td class="extra" />
      <UsageCells row={row} />
    </tr>
  );
}

function Quotas() {
  const live = useLive<Quotas>("admin/quotas", {}, EVERY_MS);
  const quotas = live.data?.quotas ?? [];
  if (quotas.length === 0) return null;
  return (
    <Section title="Quotas of prefixes">
      <ul class="limits">
        {quotas.map((quota) => {
          const [bytesMax, keysMax] = [int(quota.max_bytes), int(quota.max_keys)];
          const byBytes = bytesMax > 0 ? int(quota.bytes) / bytesMax : 0;
          const byKeys = keysMax > 0 ? int(quota.keys) / keysMax : 0;
          return (
            <li key={quota.prefix}>
              <div class="limit-name">
                <KeyLink name={characters(quota.prefix)} />
              </div>
              <Share part={Math.max(byBytes, byKeys)} whole={1} />
              <div class="limit-when">
                <Size bytes={int(quota.bytes)} />
                {bytesMax > 0 && (
                  <>
                    {" of "}
                    <Size bytes={bytesMax} />
                  </>
                )}
              </div>
              <p class="note">
                {countText(int(quota.keys))} keys
                {keysMax > 0 && ` of ${countText(keysMax)}`}. {quota.problem}
              </p>
            </li>
          );
        })}
      </ul>
    </Section>
  );
}

function TopKeys(props: {
  readonly title: string;
  readonly keys: readonly KeyUsage[];
  readonly by: "bytes" | "version";
}) {
  const { title, keys, by } = props;
  return (
    <Section title={title}>
      {keys.length === 0 && <Empty>None.</Empty>}
      <ol class="top-keys">
        {keys.slice(0, KEYS_MAX).map((one) => (
          <li key={one.key}>
            <KeyLink name={characters(one.key)} />
            <span class="number">
              {by === "bytes" ? (
                <Size bytes={int(one.bytes)} />
              ) : (
                `${countText(int(one.version))} ×`
              )}
            </span>
          </li>
        ))}
      </ol>
    </Section>
  );
}
