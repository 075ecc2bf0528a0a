// The console's entry point: the header, the login form and the router. Routes are in the URL
// fragment, so links and the back button work without any routes on the server.

import { signal } from "@preact/signals";
import { type ComponentType, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { shortDurationText } from "../../base/duration-text.ts";
import { type HealthReport, hexId, memberName, runsEtcd } from "../messages.ts";
import {
  certificateUser,
  continueWithoutPassword,
  hasPasswordLogin,
  identity,
  logIn,
  loginPrompt,
  logOut,
  logoutWarning,
  NoResponseError,
  now,
  user,
} from "./api.ts";
import { BackupsPage } from "./backups.tsx";
import { ChangesPage } from "./changes.tsx";
import { ClientsPage } from "./clients.tsx";
import { Badge, ConfirmButton, ErrorMessage, Placeholder, severityOf } from "./components.tsx";
import { EventsPage } from "./events.tsx";
import { KeysPage } from "./keys.tsx";
import { LeasesPage } from "./leases.tsx";
import { MetricsPage } from "./metrics.tsx";
import {
  HealthOnlyPage,
  OutdatedOverviewPage,
  OverviewPage,
  UnknownHealthBanner,
} from "./overview.tsx";
import { isReadOnlyMode, mayAdminister, usePermissionUpdates } from "./permissions.ts";
import { type Query, useQuery } from "./queries.ts";
import { SlowRequestsPage } from "./slow-requests.tsx";
import { StoragePage } from "./storage.tsx";
import { UsersPage } from "./users.tsx";
import { discardWork, hasUnfinishedWork } from "./work.ts";
import { WorkList } from "./work-list.tsx";

interface Route {
  readonly title: string;
  readonly path: string;
  /** `subpath` is the rest of the URL fragment, still percent-encoded. */
  readonly Page: ComponentType<{ health: HealthReport; subpath: string }>;
  readonly needsAdmin?: true;
}

const ROUTES: readonly Route[] = [
  { title: "Overview", path: "", Page: OverviewPage },
  { title: "Metrics", path: "metrics", Page: MetricsPage },
  { title: "Events", path: "events", Page: EventsPage, needsAdmin: true },
  { title: "Clients", path: "clients", Page: ClientsPage, needsAdmin: true },
  { title: "Leases", path: "leases", Page: LeasesPage, needsAdmin: true },
  { title: "Slow requests", path: "requests", Page: SlowRequestsPage, needsAdmin: true },
  { title: "Storage", path: "storage", Page: StoragePage, needsAdmin: true },
  { title: "Keys", path: "keys", Page: KeysPage },
  { title: "Changes", path: "changes", Page: ChangesPage },
  { title: "Backups", path: "backups", Page: BackupsPage, needsAdmin: true },
  { title: "Users", path: "users", Page: UsersPage, needsAdmin: true },
];

const HEALTH_POLL_MS = 5000;

const fragment = signal(location.hash);
addEventListener("hashchange", () => {
  fragment.value = location.hash;
});

function App() {
  const health = useQuery<HealthReport>("admin/status", {}, HEALTH_POLL_MS);
  const [, path = "", subpath = ""] = /^#?\/?([a-z]*)\/?(.*)$/.exec(fragment.value) ?? [];
  const route = ROUTES.find((candidate) => candidate.path === path) ?? ROUTES[0]!;
  useEffect(() => {
    document.title = `${route.title} – Quorate`;
  }, [route]);
  // A fault tolerance of -1 means that the member has no quorum.
  const hasNoQuorum = health.error === undefined && health.data?.fault_tolerance === -1;
  usePermissionUpdates({ isPaused: hasNoQuorum });
  // No data stays on the page while it asks for a login. Drafts and reverts are kept in work.ts.
  const renderContent = () => {
    if (loginPrompt.value === "none")
      return <Page key={identity.value} health={health} route={route} subpath={subpath} />;
    if (!hasNoQuorum || certificateUser.value !== undefined) return <LoginForm />;
    return (
      <>
        <LogoutWarning />
        <HealthOnlyPage health={health.data!} />
        <Placeholder>Other pages require a login, and logging in requires a quorum.</Placeholder>
      </>
    );
  };
  return (
    <>
      <Header query={health} route={route} />
      <main>{renderContent()}</main>
    </>
  );
}

function Page(props: {
  readonly health: Query<HealthReport>;
  readonly route: Route;
  readonly subpath: string;
}) {
  const { route, subpath } = props;
  const { data, updatedMs = 0 } = props.health;
  const failure = statusFailure(props.health);
  if (data === undefined)
    return <Placeholder>{props.health.error?.message ?? "Loading…"}</Placeholder>;
  const Content = failure !== undefined && route.path === "" ? OutdatedOverviewPage : route.Page;
  return (
    <>
      {failure !== undefined && (
        <UnknownHealthBanner health={data} updatedMs={updatedMs} reason={failure} />
      )}
      <WorkList />
      <Content health={data} subpath={subpath} />
    </>
  );
}

function reporterName(health: HealthReport | undefined): string {
  const member = health?.members?.find(({ id }) => id === health.reporter_id);
  return member ? memberName(member) : "this member";
}

/** Returns why the last report is outdated, or undefined if it is not. */
function statusFailure({ data, error }: Query<HealthReport>): string | undefined {
  if (error === undefined || error.needsLogin) return undefined;
  const name = reporterName(data);
  return error instanceof NoResponseError
    ? `${name} is not responding.`
    : `${name} is not reporting its status. ${error.message}`;
}

function Header(props: { readonly query: Query<HealthReport>; readonly route: Route }) {
  const { query, route } = props;
  const { data: health, error } = query;
  const routes = ROUTES.filter(({ needsAdmin }) => !needsAdmin || mayAdminister.value);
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
            <Badge severity={error ? "neutral" : severityOf(health.status)}>
              {error ? "UNKNOWN" : health.status}
            </Badge>
          </div>
        )}
        <ConnectionStatus query={query} />
      </div>
      <nav aria-label="Pages">
        {routes.map(({ title, path }) => (
          <a key={path} href={`#/${path}`} aria-current={path === route.path ? "page" : undefined}>
            {title}
          </a>
        ))}
      </nav>
    </header>
  );
}

function ConnectionStatus({ query }: { readonly query: Query<HealthReport> }) {
  const { data: health, updatedMs = 0, error } = query;
  const age = shortDurationText(Math.max(0, now.value - updatedMs));
  return (
    <div class="connection">
      {error instanceof NoResponseError && (
        <span class="error" role="status">
          No response from {reporterName(health)}
          {health !== undefined && ` for ${age}`}
        </span>
      )}
      {error === undefined && health !== undefined && (
        <span>
          Connected to <strong>{reporterName(health)}</strong>, status from {age} ago
          {health.fault_tolerance === -1 && "; no quorum"}
        </span>
      )}
      {isReadOnlyMode.value && (
        <span
          class="badge neutral"
          title="To make changes, enable authentication, or use --console=write and a browser on the member’s host."
        >
          Read-only
        </span>
      )}
      {user.value !== undefined && loginPrompt.value === "none" && <LogoutButton health={health} />}
    </div>
  );
}

function LogoutButton({ health }: { readonly health: HealthReport | undefined }) {
  const label = hasPasswordLogin.value ? `Log out ${user.value}` : `Switch user (${user.value})`;
  const leave = (): Promise<void> => {
    discardWork();
    // The URL can name a key that the next user may not read.
    location.replace(location.hash.replace(/^(#\/?[a-z]*).*/, "$1") || "#/");
    return logOut((health?.members ?? []).filter(runsEtcd).map(memberName));
  };
  return hasUnfinishedWork.value ? (
    <ConfirmButton
      label={label}
      question="Discard your drafts and stop any running revert?"
      onConfirm={leave}
    />
  ) : (
    <button type="button" onClick={leave}>
      {label}
    </button>
  );
}

function LogoutWarning() {
  if (logoutWarning.value === undefined) return null;
  return (
    <p class="outdated" role="alert">
      {logoutWarning.value}
    </p>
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
          ? `Log in again to continue.${hasUnfinishedWork.value ? " Your drafts are kept." : ""}`
          : "Authentication is enabled. The login applies to this tab only."}
      </p>
      <LogoutWarning />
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
          <button type="button" onClick={continueWithoutPassword}>
            Use the certificate of {certificateUser.value}
          </button>
        )}
        <ErrorMessage message={error} />
      </div>
      {location.protocol === "https:" && certificateUser.value === undefined && (
        <p class="note">
          If you have only a client certificate, ask the operator to start this member with{" "}
          <code>--console-cert-login</code>, or to give you a user with a password.
        </p>
      )}
    </form>
  );
}

render(<App />, document.getElementById("page")!);
