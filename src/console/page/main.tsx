// The console's entry point: the header, the login form and the router. Routes are in the URL
// fragment, so links and the back button work without any routes on the server.

import { signal } from "@preact/signals";
import { type ComponentType, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { shortDurationText } from "../../base/duration-text.ts";
import { type HealthReport, hexId, memberName } from "../messages.ts";
import {
  canWrite,
  certificateUser,
  connection,
  hasPasswordLogin,
  logIn,
  logInWithCertificate,
  loginCount,
  loginPrompt,
  logOut,
  now,
  user,
} from "./api.ts";
import { BackupsPage } from "./backups.tsx";
import { ChangesPage } from "./changes.tsx";
import { ClientsPage } from "./clients.tsx";
import { Badge, ErrorMessage, Placeholder, QueryResult, severityOf } from "./components.tsx";
import { EventsPage } from "./events.tsx";
import { KeysPage } from "./keys.tsx";
import { LeasesPage } from "./leases.tsx";
import { MetricsPage } from "./metrics.tsx";
import { HealthOnlyPage, OverviewPage } from "./overview.tsx";
import { useQuery } from "./queries.ts";
import { SlowRequestsPage } from "./slow-requests.tsx";
import { StoragePage } from "./storage.tsx";
import { UsersPage } from "./users.tsx";

interface Route {
  readonly title: string;
  readonly path: string;
  /** `subpath` is the rest of the URL fragment, still percent-encoded. */
  readonly Page: ComponentType<{ health: HealthReport; subpath: string }>;
}

const ROUTES: readonly Route[] = [
  { title: "Overview", path: "", Page: OverviewPage },
  { title: "Metrics", path: "metrics", Page: MetricsPage },
  { title: "Events", path: "events", Page: EventsPage },
  { title: "Clients", path: "clients", Page: ClientsPage },
  { title: "Leases", path: "leases", Page: LeasesPage },
  { title: "Slow requests", path: "requests", Page: SlowRequestsPage },
  { title: "Storage", path: "storage", Page: StoragePage },
  { title: "Keys", path: "keys", Page: KeysPage },
  { title: "Changes", path: "changes", Page: ChangesPage },
  { title: "Backups", path: "backups", Page: BackupsPage },
  { title: "Users", path: "users", Page: UsersPage },
];

const HEALTH_POLL_MS = 5000;

const fragment = signal(location.hash);
addEventListener("hashchange", () => {
  fragment.value = location.hash;
});

/** A mistyped link can have a broken escape, or a character that is not a byte of a key. */
function isWellFormed(subpath: string): boolean {
  try {
    btoa(decodeURIComponent(subpath));
    return true;
  } catch {
    return false;
  }
}

function App() {
  const health = useQuery<HealthReport>("admin/status", {}, HEALTH_POLL_MS);
  const [, path = "", rest = ""] = /^#?\/?([a-z]*)\/?(.*)$/.exec(fragment.value) ?? [];
  const subpath = isWellFormed(rest) ? rest : "";
  const route = ROUTES.find((candidate) => candidate.path === path) ?? ROUTES[0]!;
  useEffect(() => {
    document.title = `${route.title} – Quorate`;
  }, [route]);
  const prompt = loginPrompt.value;
  // A fault tolerance of -1 means that the member has no quorum.
  const isLoginUnavailable =
    prompt !== "none" &&
    certificateUser.value === undefined &&
    health.error === undefined &&
    health.data?.fault_tolerance === -1;
  // After a session expires, the page stays visible below the login form.
  const isPageVisible = prompt === "none" || (prompt === "expired" && health.data !== undefined);
  // The `key` of `<main>` remounts the page after a login, because permissions may have changed.
  return (
    <>
      <Header health={health.data} route={route} />
      {isLoginUnavailable ? (
        <main>
          <HealthOnlyPage health={health.data!} />
          <Placeholder>Other pages require a login, and logging in requires a quorum.</Placeholder>
        </main>
      ) : (
        <main key={loginCount.value}>
          {prompt !== "none" && <LoginForm />}
          {isPageVisible && (
            <QueryResult query={health}>
              {(data) => <route.Page health={data} subpath={subpath} />}
            </QueryResult>
          )}
        </main>
      )}
    </>
  );
}

function Header(props: { readonly health: HealthReport | undefined; readonly route: Route }) {
  const { health, route } = props;
  return (
    <header>
      <div class="masthead">
        <a class="brand" href="#/">
          <svg viewBox="0 0 24 24" aria-hidden="true">
            <path d="M12 5 5 18h14z" />
            <circle cx="12" cy="5" r="3.5" />
            <circle cx="5" cy="18" r="3.5" />
            <circle cx="19" cy="18" r="3.5" />
          </svg>
          Quorate
        </a>
        {health !== undefined && (
          <div class="cluster">
            <span>
              Cluster <span class="code">{hexId(health.header?.cluster_id)}</span>
            </span>
            <Badge severity={connection.value.isLost ? "neutral" : severityOf(health.status)}>
              {connection.value.isLost ? "UNKNOWN" : health.status}
            </Badge>
          </div>
        )}
        <ConnectionStatus health={health} />
      </div>
      <nav aria-label="Pages">
        {ROUTES.map(({ title, path }) => (
          <a key={path} href={`#/${path}`} aria-current={path === route.path ? "page" : undefined}>
            {title}
          </a>
        ))}
      </nav>
    </header>
  );
}

function ConnectionStatus({ health }: { readonly health: HealthReport | undefined }) {
  const { lastResponseMs, isLost } = connection.value;
  const age = shortDurationText(now.value - lastResponseMs);
  const member = health?.members?.find(({ id }) => id === health.reporter_id);
  return (
    <div class="connection">
      {isLost && (
        <span class="error" role="status">
          No response from this member{lastResponseMs > 0 && ` for ${age}`}
        </span>
      )}
      {!isLost && health !== undefined && (
        <span>
          Connected to <strong>{member ? memberName(member) : "this member"}</strong>, updated {age}{" "}
          ago{health.fault_tolerance === -1 && "; no quorum"}
        </span>
      )}
      {health !== undefined && !canWrite.value && loginPrompt.value === "none" && (
        <span
          class="badge neutral"
          title="To make changes, enable authentication, or use --console=write and a browser on the member’s host."
        >
          Read-only
        </span>
      )}
      {user.value !== undefined && loginPrompt.value === "none" && (
        <button type="button" onClick={logOut}>
          {hasPasswordLogin.value ? `Log out ${user.value}` : `Switch user (${user.value})`}
        </button>
      )}
    </div>
  );
}

function LoginForm() {
  const [error, setError] = useState<string>();
  const [isBusy, setBusy] = useState(false);
  const nameInput = useRef<HTMLInputElement>(null);
  useEffect(() => nameInput.current?.focus(), []);
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    setBusy(true);
    setError(undefined);
    await logIn(String(form.get("name")), String(form.get("password"))).catch(
      ({ message }: Error) => setError(message),
    );
    setBusy(false);
  };
  const isExpired = loginPrompt.value === "expired";
  return (
    <form class="card login" onSubmit={submit}>
      <h1>{isExpired ? "Your session has expired" : "Log in"}</h1>
      <p class="note">
        {isExpired
          ? "Log in again to resume updates."
          : "Authentication is enabled. The login applies to this tab only."}
      </p>
      <label>
        User
        <input name="name" autocomplete="username" required ref={nameInput} />
      </label>
      <label>
        Password
        <input name="password" type="password" autocomplete="current-password" required />
      </label>
      <div class="actions">
        <button type="submit" class="primary" disabled={isBusy}>
          Log in
        </button>
        {certificateUser.value !== undefined && (
          <button type="button" onClick={logInWithCertificate}>
            Use the certificate of {certificateUser.value}
          </button>
        )}
        <ErrorMessage message={error} />
      </div>
    </form>
  );
}

render(<App />, document.getElementById("page")!);
