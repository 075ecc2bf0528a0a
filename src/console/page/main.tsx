// The console: one page with four views. The part of the address behind "#" chooses the view, so
// that links and the browser's buttons work.

import { signal } from "@preact/signals";
import { type ComponentChildren, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { spanText } from "../../base/duration-text.ts";
import { Clients } from "./clients.tsx";
import { Keys } from "./keys.tsx";
import {
  contact,
  type Live,
  logIn,
  logins,
  logOut,
  mayChange,
  now,
  useLive,
  user,
  wantsLogin,
} from "./member.ts";
import { ClusterStatus, Overview, type Status } from "./overview.tsx";
import { Empty } from "./parts.tsx";
import { Space } from "./space.tsx";

interface View {
  readonly name: string;
  readonly path: string;
  readonly show: (rest: string, status: Live<Status>) => ComponentChildren;
}

const VIEWS: readonly View[] = [
  { name: "Overview", path: "", show: (_, status) => <Overview status={status} /> },
  { name: "Space", path: "space", show: (rest) => <Space place={rest} /> },
  { name: "Clients", path: "clients", show: () => <Clients /> },
  { name: "Keys", path: "keys", show: (rest) => <Keys place={rest} /> },
];

const place = signal(location.hash);
addEventListener("hashchange", () => {
  place.value = location.hash;
});

const STATUS_MS = 5000;

function App() {
  const status = useLive<Status>("admin/status", {}, STATUS_MS);
  const [, path = "", rest = ""] = /^#?\/?([a-z]*)\/?(.*)$/.exec(place.value) ?? [];
  const view = VIEWS.find((one) => one.path === path) ?? VIEWS[0]!;
  useEffect(() => {
    document.title = `${view.name} – Quorate`;
  }, [view]);
  // A login needs a leader.
  const isLockedOut =
    wantsLogin.value !== false &&
    status.failure === undefined &&
    status.data?.fault_tolerance === -1;
  return (
    <>
      <header class="top">
        <nav aria-label="Views">
          {VIEWS.map((one) => (
            <a
              key={one.name}
              href={`#/${one.path}`}
              aria-current={one === view ? "page" : undefined}
            >
              {one.name}
            </a>
          ))}
        </nav>
        <Connection status={status.data} />
      </header>
      {isLockedOut ? (
        <main>
          <ClusterStatus status={status.data!} />
          <Empty>The rest needs a login, which is possible again when there is a leader.</Empty>
        </main>
      ) : (
        <>
          {wantsLogin.value !== false && <LoginForm />}
          {wantsLogin.value !== "new" && <main key={logins.value}>{view.show(rest, status)}</main>}
        </>
      )}
    </>
  );
}

/** Shows the health status, the age of the data, and who is logged in. */
function Connection({ status }: { readonly status: Status | undefined }) {
  const { atMs, isLost } = contact.value;
  const age = spanText(now.value - atMs);
  const own = status?.members?.find(({ id }) => id === status.reporter_id);
  return (
    <div class="connection">
      {isLost ? (
        <span class="bad" role="status">
          No response from this member{atMs === 0 ? "" : ` for ${age}`}
        </span>
      ) : (
        atMs > 0 && (
          <a href="#/" title={status?.summary}>
            {status !== undefined && <span class={`mark ${status.status.toLowerCase()}`} />}
            Connected to {own?.name || "this member"}, updated {age} ago
            {status?.fault_tolerance === -1 && "; no quorum"}
          </a>
        )
      )}
      {atMs > 0 && !mayChange.value && wantsLogin.value === false && (
        <span title="Changes need users, or --console=write and a browser on the member’s machine">
          Read-only
        </span>
      )}
      {user.value !== undefined && (
        <button type="button" class="quiet" onClick={logOut}>
          Log out {user.value}
        </button>
      )}
    </div>
  );
}

function LoginForm() {
  const [fault, setFault] = useState("");
  const [isBusy, setBusy] = useState(false);
  const first = useRef<HTMLInputElement>(null);
  useEffect(() => first.current?.focus(), []);
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    const data = new FormData(event.currentTarget as HTMLFormElement);
    setBusy(true);
    setFault("");
    try {
      await logIn(String(data.get("name")), String(data.get("password")));
    } catch (error) {
      setFault((error as Error).message);
    }
    setBusy(false);
  };
  return (
    <form class="login" onSubmit={submit}>
      <h1>{wantsLogin.value === "expired" ? "Your session has ended" : "Log in"}</h1>
      <p class="note">
        {wantsLogin.value === "expired"
          ? "What you see below is not renewed until you log in again."
          : "Authentication is enabled. The login ends when you close this page."}
      </p>
      <label>
        User
        <input name="name" autocomplete="username" required ref={first} />
      </label>
      <label>
        Password
        <input name="password" type="password" autocomplete="current-password" required />
      </label>
      <button type="submit" class="main" disabled={isBusy}>
        Log in
      </button>
      {fault !== "" && (
        <p class="bad" role="alert">
          {fault}
        </p>
      )}
    </form>
  );
}

render(<App />, document.getElementById("page")!);
