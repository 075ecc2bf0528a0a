// The clients that write most, and the throttles that limit them.

import { spanText } from "../../base/duration-text.ts";
import { countText } from "../figures.ts";
import { ask, type Int64, int, mayChange, useLive } from "./member.ts";
import { ConfirmButton, Empty, Loaded, Section, Size } from "./parts.tsx";

interface Writers {
  readonly uptime_ms?: Int64;
  readonly writers?: readonly Writer[];
  readonly leases?: readonly LeaseUsage[];
  readonly lease_count?: Int64;
  readonly empty_lease_count?: Int64;
}

/** Names a client, or all clients with an equal certificate, address or program. */
interface Identity {
  readonly user?: string;
  readonly certificate_name?: string;
  readonly address?: string;
  readonly agent?: string;
}

interface Writer extends Identity {
  readonly puts?: Int64;
  readonly txns?: Int64;
  readonly deletes?: Int64;
  readonly leases?: Int64;
  readonly bytes?: Int64;
  readonly rejected?: Int64;
  readonly idle_ms?: Int64;
}

interface LeaseUsage {
  readonly lease: string;
  readonly ttl?: Int64;
  readonly keys?: Int64;
  readonly writes?: Int64;
  readonly bytes?: Int64;
}

interface Throttle {
  readonly selector: Identity;
  readonly writes_per_second?: Int64;
  readonly expires_in_ms?: Int64;
  readonly rejected?: Int64;
}

const EVERY_MS = 5000;
const WRITERS_MAX = 50;
/** Leases that write less are of no interest. */
const LEASES_MAX = 10;

export function Clients() {
  const writers = useLive<Writers>("admin/writers", { limit: WRITERS_MAX }, EVERY_MS);
  const throttles = useLive<{ throttles?: readonly Throttle[] }>(
    "admin/throttle/list",
    {},
    EVERY_MS,
  );
  const change: ChangeThrottle = async (action, body) => {
    await ask(`admin/throttle/${action}`, body);
    throttles.refresh();
    return "Done.";
  };
  return (
    <Loaded live={writers}>
      {(data) => (
        <>
          <Section
            title="Clients that write"
            note={`Writes of the last ${spanText(int(data.uptime_ms))}`}
          >
            {data.writers === undefined ? (
              <Empty>Nobody has written since this member started.</Empty>
            ) : (
              <WriterTable writers={data.writers} change={change} />
            )}
            <p class="note">
              Each member counts the requests that it receives. The other members may have more.
            </p>
          </Section>
          {throttles.data?.throttles !== undefined && (
            <ThrottleList throttles={throttles.data.throttles} change={change} />
          )}
          <Leases data={data} />
        </>
      )}
    </Loaded>
  );
}

type ChangeThrottle = (action: "add" | "remove", body: object) => Promise<string>;

function WriterTable(props: {
  readonly writers: readonly Writer[];
  readonly change: ChangeThrottle;
}) {
  return (
    <div class="wide">
      <table>
        <thead>
          <tr>
            <th>Client</th>
            <th class="number">Writes</th>
            <th class="number">Sent</th>
            <th class="number">Refused</th>
            <th class="number extra">Last write</th>
          </tr>
        </thead>
        <tbody>
          {props.writers.map((writer) => (
            <WriterRow key={nameOf(writer).join("\n")} writer={writer} change={props.change} />
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** Returns what people know a client by, and the rest. */
function nameOf({
  user = "",
  certificate_name = "",
  address = "",
  agent = "",
}: Identity): [string, string] {
  const [name = "unknown", ...rest] = [user, certificate_name, address, agent].filter(
    (one) => one !== "",
  );
  return [name, rest.join(", ")];
}

function identityOf({ user, certificate_name, address, agent }: Identity): Identity {
  return { user, certificate_name, address, agent } as Identity;
}

/** Slow enough to relieve a cluster, and enough for a client that keeps its leases. */
const LIMITED_WRITES = 10;

function WriterRow({
  writer,
  change,
}: {
  readonly writer: Writer;
  readonly change: ChangeThrottle;
}) {
  const [name, rest] = nameOf(writer);
  const writes = int(writer.puts) + int(writer.txns) + int(writer.deletes) + int(writer.leases);
  const rejected = int(writer.rejected);
  const selector = identityOf(writer);
  return (
    <tr>
      <th scope="row">
        {name} <div class="note">{rest}</div>
        {mayChange.value && (
          <div class="deeds">
            <ConfirmButton
              label="Throttle"
              question={`Allow ${LIMITED_WRITES} writes per second on each member, for one hour?`}
              onConfirm={() => change("add", { selector, writes_per_second: LIMITED_WRITES })}
            />
            <ConfirmButton
              label="Block"
              question="Reject its writes on all members, for one hour?"
              onConfirm={() => change("add", { selector, block: true })}
            />
          </div>
        )}
      </th>
      <td class="number">{countText(writes)}</td>
      <td class="number">
        <Size bytes={int(writer.bytes)} />
      </td>
      <td class={`number ${rejected > 0 ? "bad" : ""}`}>
        {rejected === 0 ? "–" : countText(rejected)}
      </td>
      <td class="number extra">{spanText(int(writer.idle_ms))} ago</td>
    </tr>
  );
}

function ThrottleList(props: {
  readonly throttles: readonly Throttle[];
  readonly change: ChangeThrottle;
}) {
  return (
    <Section title="Throttles" note="Active on all members">
      <ul class="actions">
        {props.throttles.map((throttle) => {
          const { selector } = throttle;
          const [name, rest] = nameOf(selector);
          const rate = int(throttle.writes_per_second);
          const expiresInMs = int(throttle.expires_in_ms);
          return (
            <li key={JSON.stringify(selector)}>
              <div>
                <strong>{name}</strong> <span class="note">{rest}</span>
                <p>
                  {rate === 0 ? "Blocked" : `${countText(rate)} writes per second`},{" "}
                  {expiresInMs < 0 ? "never expires" : `expires in ${spanText(expiresInMs)}`},{" "}
                  {countText(int(throttle.rejected))} rejected by this member{" "}
                  {mayChange.value && (
                    <ConfirmButton
                      label="Remove"
                      question="Remove this throttle from all members?"
                      onConfirm={() => props.change("remove", { selector })}
                    />
                  )}
                </p>
              </div>
            </li>
          );
        })}
      </ul>
    </Section>
  );
}

function Leases({ data }: { readonly data: Writers }) {
  const { leases = [] } = data;
  const empty = int(data.empty_lease_count);
  const note = `${countText(int(data.lease_count))} in all, ${countText(empty)} without a key`;
  return (
    <Section title="Busiest leases" note={note}>
      {leases.length === 0 ? (
        <Empty>No key was written with a lease.</Empty>
      ) : (
        <div class="wide">
          <table>
            <thead>
              <tr>
                <th>Lease</th>
                <th class="number">Time to live</th>
                <th class="number">Keys</th>
                <th class="number">Writes</th>
                <th class="number">Sent</th>
              </tr>
            </thead>
            <tbody>
              {leases.slice(0, LEASES_MAX).map((one) => (
                <tr key={one.lease}>
                  <th scope="row" class="code">
                    {BigInt(one.lease).toString(16)}
                  </th>
                  <td class="number">{int(one.ttl)} s</td>
                  <td class="number">{countText(int(one.keys))}</td>
                  <td class="number">{countText(int(one.writes))}</td>
                  <td class="number">
                    <Size bytes={int(one.bytes)} />
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
    </Section>
  );
}
