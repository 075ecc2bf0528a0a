// A client for the JSON gateway of the member that served this page. It also holds the session as
// Preact signals.

import { batch, computed, effect, signal } from "@preact/signals";
import { capitalize } from "../format.ts";
import { decodeBytes } from "../messages.ts";
import { ResponseTooLargeError, readText } from "../response-text.ts";

const REQUEST_TIMEOUT_MS = 10_000;
/** Enough to read 8 GiB from a slow disk. */
const LONG_REQUEST_TIMEOUT_MS = 600_000;
/** 128 kbit/s. */
const MIN_UPLOAD_BYTES_PER_MS = 16;

/** A proxy's error page can be long. */
const MAX_ERROR_CHARACTERS = 500;

// gRPC status codes.
const UNKNOWN = 2;
const DEADLINE_EXCEEDED = 4;
export const PERMISSION_DENIED = 7;
const UNAVAILABLE = 14;
const UNAUTHENTICATED = 16;

/** A failed request, with its gRPC status code and a message that is ready for display. */
export class ApiError extends Error {
  readonly code: number;

  constructor(message: string, code: number) {
    super(message);
    this.code = code;
  }

  get needsLogin(): boolean {
    return this.code === UNAUTHENTICATED;
  }

  /** True if the request may have taken effect although it has failed. */
  get isOutcomeUnknown(): boolean {
    return [UNKNOWN, DEADLINE_EXCEEDED, UNAVAILABLE].includes(this.code);
  }
}

/** The request or its response was lost. */
export class NoResponseError extends ApiError {
  constructor() {
    super("This member is not responding.", UNAVAILABLE);
  }
}

interface Session {
  readonly user: string;
  readonly token: string;
}

// sessionStorage survives a reload but is private to the tab, and unlike a cookie it is never sent
// implicitly. The key includes the path because a proxy can serve several clusters on one origin.
const SESSION_KEY = `quorate-session:${location.pathname}`;

function loadSession(): Session | undefined {
  try {
    return JSON.parse(sessionStorage.getItem(SESSION_KEY) ?? "null") ?? undefined;
  } catch {
    return undefined;
  }
}

const session = signal(loadSession());
effect(() => {
  const current = session.value;
  try {
    if (current === undefined) sessionStorage.removeItem(SESSION_KEY);
    else sessionStorage.setItem(SESSION_KEY, JSON.stringify(current));
  } catch {
    // The browser blocks storage, so the session lasts only until the next reload.
  }
});

/** The name in the browser's client certificate, if the member accepts it as a login. */
export const certificateUser = signal<string | undefined>(undefined);
/** A password login takes precedence over the certificate, as it does on the server. */
export const user = computed(() => session.value?.user ?? certificateUser.value);
/** Changes with each login and logout. Nothing that was fetched before may be shown afterward. */
export const identity = computed(() => JSON.stringify([session.value, certificateUser.value]));
export const hasPasswordLogin = computed(() => session.value !== undefined);
/** Whether the login form is shown, and why. */
export const loginPrompt = signal<"none" | "required" | "expired">("none");
/** What a user who has just logged out needs to know about their token. */
export const logoutWarning = signal<string | undefined>(undefined);

/** The current Unix time in milliseconds, updated every second while the tab is visible. */
export const now = signal(Date.now());
setInterval(() => {
  if (!document.hidden) now.value = Date.now();
}, 1000);

/** Calls a unary method, as in `call("kv/range", { key })`. @throws ApiError */
export function call<T>(method: string, body: object = {}, abort?: AbortSignal): Promise<T> {
  return callWithTimeout(method, body, { timeoutMs: REQUEST_TIMEOUT_MS, abort });
}

/** Like `call`, for a method that reads the whole database. */
export function longCall<T>(method: string, body: object, abort?: AbortSignal): Promise<T> {
  return callWithTimeout(method, body, { timeoutMs: LONG_REQUEST_TIMEOUT_MS, abort });
}

/** Fails only after `timeoutMs` without data, so that a slow link can carry a large response. */
async function callWithTimeout<T>(
  method: string,
  body: object,
  { timeoutMs, abort }: { readonly timeoutMs: number; readonly abort: AbortSignal | undefined },
): Promise<T> {
  const text = JSON.stringify(body);
  const idle = new AbortController();
  const signal = AbortSignal.any(abort ? [idle.signal, abort] : [idle.signal]);
  let timer = 0;
  const expectData = (extraMs = 0): void => {
    window.clearTimeout(timer);
    timer = window.setTimeout(() => idle.abort(), timeoutMs + extraMs);
  };
  try {
    // A browser does not report the progress of an upload.
    expectData(text.length / MIN_UPLOAD_BYTES_PER_MS);
    const response = await post(method, text, signal);
    const reading = readText(response.body, { onData: expectData });
    return parseMessage<T>(await reading.catch(throwReadError));
  } finally {
    window.clearTimeout(timer);
  }
}

function parseMessage<T>(text: string): T {
  try {
    return JSON.parse(text) as T;
  } catch {
    throw new ApiError("The response is not from a member. Check the reverse proxy.", UNKNOWN);
  }
}

function throwReadError(error: unknown): never {
  throw error instanceof ResponseTooLargeError ? error : new NoResponseError();
}

async function post(method: string, body: string, signal: AbortSignal): Promise<Response> {
  const token = session.peek()?.token;
  // A member that has not joined its cluster yet serves only requests with the console's header.
  // A certificate login needs it too, and an Origin, which the page's referrer policy may suppress.
  const headers: Record<string, string> = { "Quorate-Console": "1" };
  if (token !== undefined) headers["Authorization"] = token;
  // The URL is relative because a proxy may serve the member under a path prefix.
  const request = fetch(`v3/${method}`, {
    method: "POST",
    headers,
    body,
    referrerPolicy: "same-origin",
    signal,
  });
  const response = await request.catch(throwReadError);
  const text = response.ok ? undefined : await readText(response.body).catch(throwReadError);
  const status = text === undefined ? undefined : statusOf(text, response.status);
  now.value = Date.now();
  const name = response.headers.get("Quorate-Certificate-Name");
  certificateUser.value = name === null ? undefined : new TextDecoder().decode(decodeBytes(name));
  if (status === undefined) return response;
  if (!needsLogin(status, token)) throw errorOf(status);
  // Compare the tokens, so that a late response to an old request cannot end a newer session.
  if (token === session.peek()?.token) {
    batch(() => {
      if (loginPrompt.peek() === "none") loginPrompt.value = token ? "expired" : "required";
      session.value = undefined;
    });
  }
  throw errorOf({ ...status, code: UNAUTHENTICATED });
}

interface Status {
  readonly message?: string;
  readonly code?: number;
}

/** @throws NoResponseError if a reverse proxy reports that it cannot reach the member */
function statusOf(text: string, httpStatus: number): Status {
  try {
    return { ...JSON.parse(text) };
  } catch {
    // Proxies and the CORS and Host checks do not respond with JSON.
    if (httpStatus === 502 || httpStatus === 504 || (httpStatus === 503 && /^\s*</.test(text))) {
      throw new NoResponseError();
    }
    return { message: text.trim() || `HTTP status ${httpStatus}` };
  }
}

function needsLogin({ message = "", code }: Status, token: string | undefined): boolean {
  if (code === UNAUTHENTICATED) return true;
  // Any change to the users or roles outdates a JWT.
  return message.includes(token ? "revision of auth store is old" : "user name is empty");
}

function errorOf({ message = "The request has failed", code = UNKNOWN }: Status): ApiError {
  if (code === PERMISSION_DENIED || message.endsWith("etcdserver: permission denied")) {
    const name = user.peek();
    const text = name === undefined ? "Log in to continue." : `Permission denied for user ${name}.`;
    return new ApiError(text, PERMISSION_DENIED);
  }
  const reason = message.replace(/^(rpc error: code = \w+ desc = )?(etcdserver: )?(mvcc: )?/, "");
  const text = capitalize(reason.slice(0, MAX_ERROR_CHARACTERS));
  return new ApiError(/[.!?]$/.test(text) ? text : `${text}.`, code);
}

/** @throws ApiError if the member rejects the credentials */
export async function logIn(name: string, password: string): Promise<void> {
  const { token } = await call<{ token: string }>("auth/authenticate", { name, password });
  startSession({ user: name, token });
}

/** Continues with the browser's certificate, or anonymously if authentication is disabled. */
export function continueWithoutPassword(): void {
  startSession(undefined);
}

function startSession(next: Session | undefined): void {
  batch(() => {
    session.value = next;
    loginPrompt.value = "none";
    logoutWarning.value = undefined;
  });
}

/** Forgets the token and revokes it. `etcdMembers` are the names of the members that run etcd. */
export async function logOut(etcdMembers: readonly string[]): Promise<void> {
  // The request reads the token before this function continues.
  const request = session.peek() && call<{ revoked?: boolean }>("admin/logout");
  batch(() => {
    session.value = undefined;
    loginPrompt.value = "required";
  });
  const warning = await request?.then(
    ({ revoked }) => {
      if (!revoked) return "Your token stays valid until it expires, because it is a JWT.";
      if (etcdMembers.length === 0) return undefined;
      return `Your token stays valid on ${etcdMembers.join(", ")} until it expires, because etcd cannot revoke it.`;
    },
    ({ needsLogin: isInvalid, message }: ApiError) =>
      isInvalid
        ? undefined
        : `Your token may stay valid until it expires, because revoking it failed. ${message}`,
  );
  if (loginPrompt.peek() !== "none") logoutWarning.value = warning;
}
