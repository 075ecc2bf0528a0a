// A client for the JSON gateway of the member that served this page. It also holds the session and
// the connection state as Preact signals.

import { batch, computed, effect, signal } from "@preact/signals";
import { capitalize } from "../format.ts";
import { decodeBytes } from "../messages.ts";

const REQUEST_TIMEOUT_MS = 10_000;
/** Enough to read 8 GiB from a slow disk. */
const LONG_REQUEST_TIMEOUT_MS = 600_000;

// gRPC status codes.
const UNKNOWN = 2;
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
export const hasPasswordLogin = computed(() => session.value !== undefined);
/** Whether the login form is shown, and why. */
export const loginPrompt = signal<"none" | "required" | "expired">("none");
/** Pages remount when this changes, because the new user may have other permissions. */
export const loginCount = signal(0);

// The member sets data-changes="here" on the page to allow writes without a login
// (daemon/console-page.ts).
const isWriteMode = document.documentElement.dataset["changes"] === "here";
/**
 * Whether the console allows changes. True if a user is logged in, or if the member runs with
 * --console=write and the browser runs on the member's host.
 */
export const canWrite = computed(() => user.value !== undefined || isWriteMode);

/** When the member last responded (0 for never), and whether a request has failed since. */
export const connection = signal({ lastResponseMs: 0, isLost: false });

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

async function callWithTimeout<T>(
  method: string,
  body: object,
  { timeoutMs, abort }: { readonly timeoutMs: number; readonly abort: AbortSignal | undefined },
): Promise<T> {
  const timeout = AbortSignal.timeout(timeoutMs);
  const response = await post(method, body, AbortSignal.any(abort ? [timeout, abort] : [timeout]));
  return JSON.parse(await trackConnection(response.text(), abort)) as T;
}

/**
 * Calls a streaming method and yields its messages. Returns when `abort` fires, the stream ends or
 * no data has arrived for `idleTimeoutMs`.
 *
 * @throws ApiError
 */
export async function* stream<T>(
  method: string,
  body: object,
  { idleTimeoutMs, abort }: { readonly idleTimeoutMs: number; readonly abort: AbortSignal },
): AsyncGenerator<T> {
  const controller = new AbortController();
  let timer = window.setTimeout(() => controller.abort(), REQUEST_TIMEOUT_MS);
  try {
    const response = await post(method, body, AbortSignal.any([controller.signal, abort]));
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    let partialLine = "";
    for (;;) {
      window.clearTimeout(timer);
      timer = window.setTimeout(() => controller.abort(), idleTimeoutMs);
      const { value, done } = await reader.read().catch(() => ({ value: "", done: true }));
      if (done) return;
      const lines = `${partialLine}${value}`.split("\n");
      partialLine = lines.pop()!;
      for (const line of lines) yield JSON.parse(line) as T;
    }
  } finally {
    window.clearTimeout(timer);
    controller.abort();
  }
}

async function post(method: string, body: object, signal: AbortSignal): Promise<Response> {
  const token = session.peek()?.token;
  // A member that has not joined its cluster yet serves only requests with the console's header.
  // A certificate login needs it too, and an Origin, which the page's referrer policy may suppress.
  const headers: Record<string, string> = { "Quorate-Console": "1" };
  if (token !== undefined) headers["Authorization"] = token;
  // The URL is relative because a proxy may serve the member under a path prefix.
  const request = fetch(`v3/${method}`, {
    method: "POST",
    headers,
    body: JSON.stringify(body),
    referrerPolicy: "same-origin",
    signal,
  });
  const response = await trackConnection(request, signal);
  now.value = Date.now();
  connection.value = { lastResponseMs: now.peek(), isLost: false };
  const name = response.headers.get("Quorate-Certificate-Name");
  certificateUser.value = name === null ? undefined : new TextDecoder().decode(decodeBytes(name));
  if (response.ok) return response;
  throw handleErrorResponse(await trackConnection(response.text(), signal), token);
}

/** Marks the connection as lost if `promise` rejects, unless the caller aborted the request. */
async function trackConnection<T>(promise: Promise<T>, abort: AbortSignal | undefined): Promise<T> {
  try {
    return await promise;
  } catch {
    const isAborted = abort?.reason?.name === "AbortError";
    if (!isAborted) connection.value = { ...connection.peek(), isLost: true };
    throw new ApiError("This member is not responding.", UNAVAILABLE);
  }
}

/** Parses an error response, and prompts for a login if the request's credentials were rejected. */
function handleErrorResponse(text: string, token: string | undefined): ApiError {
  let status: { message?: string; code?: number } = {};
  try {
    status = JSON.parse(text);
  } catch {
    // Proxies and the CORS and Host checks respond with plain text.
  }
  const { message = text.trim(), code = UNKNOWN } = status;
  const isAnonymous = token === undefined && message.includes("user name is empty");
  // Compare the tokens, so that a late response to an old request cannot end a newer session.
  if ((isAnonymous || code === UNAUTHENTICATED) && token === session.peek()?.token) {
    if (loginPrompt.peek() === "none") loginPrompt.value = token ? "expired" : "required";
    session.value = undefined;
  }
  return new ApiError(displayMessage(message, code), code);
}

function displayMessage(message: string, code: number): string {
  if (code === PERMISSION_DENIED) {
    const name = user.peek();
    return name === undefined ? "Log in to continue." : `Permission denied for user ${name}.`;
  }
  const text = capitalize(message.replace(/^etcdserver: /, ""));
  return /[.!?]$/.test(text) ? text : `${text}.`;
}

/** @throws ApiError if the member rejects the credentials */
export async function logIn(name: string, password: string): Promise<void> {
  const { token } = await call<{ token: string }>("auth/authenticate", { name, password });
  startSession({ user: name, token });
}

export function logInWithCertificate(): void {
  startSession(undefined);
}

function startSession(next: Session | undefined): void {
  batch(() => {
    session.value = next;
    loginPrompt.value = "none";
    loginCount.value++;
  });
}

export function logOut(): void {
  session.value = undefined;
  loginPrompt.value = "required";
}
