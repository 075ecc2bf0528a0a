// Calls the member that has served this page, through its JSON gateway, and keeps what the page
// knows about the connection: the login, and when the last response came.

import { batch, computed, signal } from "@preact/signals";
import { useEffect, useRef, useState } from "preact/hooks";

/** Give up a request after this time. */
const TIMEOUT_MS = 10_000;
/** Without a response, ask less and less often, up to this interval. */
const RETRY_MS_MAX = 30_000;

const UNAUTHENTICATED = 16;
export const PERMISSION_DENIED = 7;
const NO_RESPONSE = -1;

/** An error of the member, with its gRPC code. */
export class Failure extends Error {
  readonly code: number;

  constructor(message: string, code: number) {
    super(message);
    this.code = code;
  }
}

interface Login {
  readonly user: string;
  readonly token: string;
}

/** The token is only in memory: it ends with the page, and no other page can use it. */
const login = signal<Login | undefined>(undefined);
/** Tells whether the member wants a login, the first one or another after the end of a session. */
export const wantsLogin = signal<false | "new" | "expired">(false);
export const user = computed(() => login.value?.user);
/** Counts logins: what was refused before may then be allowed. */
export const logins = signal(0);

const isOpenHere = document.documentElement.dataset["changes"] === "here";
/** True if the page may offer changes: after a login, or with --console=write on this machine. */
export const mayChange = computed(() => user.value !== undefined || isOpenHere);

/** When the member last responded, and since when it does not. */
export const contact = signal<{ readonly atMs: number; readonly isLost: boolean }>({
  atMs: 0,
  isLost: false,
});
/** The present time, once a second while somebody looks at the page. */
export const now = signal(Date.now());
setInterval(() => {
  if (!document.hidden) now.value = Date.now();
}, 1000);

/** Calls a method: `ask("kv/range", …)`. @throws Failure (rejects) */
export async function ask<T>(method: string, body: object = {}, stop?: AbortSignal): Promise<T> {
  const signals = [AbortSignal.timeout(TIMEOUT_MS), ...(stop === undefined ? [] : [stop])];
  const response = await send(method, body, AbortSignal.any(signals));
  return JSON.parse(await contentOf(response.text(), stop)) as T;
}

/**
 * Calls a method that goes on, and yields its messages. Ends when none has come for some time.
 * @throws Failure
 */
export async function* stream<T>(method: string, body: object, quietMs: number): AsyncGenerator<T> {
  const end = new AbortController();
  let timer = window.setTimeout(() => end.abort(), quietMs);
  try {
    const response = await send(method, body, end.signal);
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      const { value, done } = await reader.read().catch(() => ({ value: "", done: true }));
      if (done) return;
      window.clearTimeout(timer);
      timer = window.setTimeout(() => end.abort(), quietMs);
      const lines = `${text}${value}`.split("\n");
      text = lines.pop()!;
      for (const line of lines) yield JSON.parse(line) as T;
    }
  } finally {
    window.clearTimeout(timer);
    end.abort();
  }
}

async function send(method: string, body: object, signal: AbortSignal): Promise<Response> {
  const token = login.peek()?.token;
  // A member that has not found the others yet responds only to requests with the first one.
  const headers = {
    "Quorate-Console": "1",
    ...(token === undefined ? {} : { Authorization: token }),
  };
  // Relative, for proxies that serve the member below a path of their own.
  const sent = fetch(`v3/${method}`, {
    method: "POST",
    headers,
    body: JSON.stringify(body),
    signal,
  });
  const response = await contentOf(sent, signal);
  now.value = Date.now();
  contact.value = { atMs: now.peek(), isLost: false };
  if (response.ok) return response;
  throw failureOf(await contentOf(response.text(), signal), token);
}

/** Waits for a part of a response. */
async function contentOf<T>(part: Promise<T>, stop: AbortSignal | undefined): Promise<T> {
  try {
    return await part;
  } catch {
    const isWanted = stop?.reason?.name !== "AbortError";
    if (isWanted) contact.value = { ...contact.peek(), isLost: true };
    throw new Failure("This member does not respond.", NO_RESPONSE);
  }
}

function failureOf(text: string, token: string | undefined): Failure {
  let failure: { message?: string; code?: number } = {};
  try {
    failure = JSON.parse(text);
  } catch {
    // Proxies and access rules answer with plain text.
  }
  const { message = text.trim(), code = 2 } = failure;
  const isNameless = token === undefined && message.includes("user name is empty");
  if ((isNameless || code === UNAUTHENTICATED) && token === login.peek()?.token) {
    wantsLogin.value ||= token === undefined ? "new" : "expired";
    login.value = undefined;
  }
  return new Failure(plainMessage(message, code), code);
}

function plainMessage(message: string, code: number): string {
  if (code === PERMISSION_DENIED) {
    const name = login.peek()?.user;
    return name === undefined ? "This needs a login." : `The user ${name} may not see this.`;
  }
  const text = message.replace(/^etcdserver: /, "");
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}

/** @throws Failure (rejects) when the member refuses the password */
export async function logIn(name: string, password: string): Promise<void> {
  const { token } = await ask<{ token: string }>("auth/authenticate", { name, password });
  batch(() => {
    login.value = { user: name, token };
    wantsLogin.value = false;
    logins.value++;
  });
}

export function logOut(): void {
  login.value = undefined;
  wantsLogin.value = "new";
}

export interface Live<T> {
  readonly data: T | undefined;
  readonly failure: Failure | undefined;
  readonly refresh: () => void;
}

/**
 * Calls a method now and then again at an interval, as long as the page can be seen. Data stay when
 * a later call fails. While the member wants a login, only the status is asked for: a member
 * without a leader tells it to anybody.
 */
export function useLive<T>(method: string, body: object, everyMs: number): Live<T> {
  const [state, setState] = useState<Omit<Live<T>, "refresh">>({
    data: undefined,
    failure: undefined,
  });
  const [round, setRound] = useState(0);
  const bodyText = JSON.stringify(body);
  const lastBody = useRef(bodyText);
  const isRefused = wantsLogin.value !== false;
  useEffect(() => {
    if (isRefused && method !== "admin/status") return undefined;
    const ended = new AbortController();
    let timer = 0;
    let waitMs = everyMs;
    if (lastBody.current !== bodyText) setState({ data: undefined, failure: undefined });
    lastBody.current = bodyText;
    let isCalling = false;
    const call = async (): Promise<void> => {
      if (isCalling) return;
      isCalling = true;
      try {
        const data = await ask<T>(method, JSON.parse(bodyText), ended.signal);
        if (ended.signal.aborted) return;
        setState({ data, failure: undefined });
        waitMs = everyMs;
      } catch (error) {
        if (ended.signal.aborted) return;
        setState(({ data }) => ({ data, failure: error as Failure }));
        waitMs = Math.min(waitMs * 2, RETRY_MS_MAX);
      }
      isCalling = false;
      if (!document.hidden) timer = window.setTimeout(call, waitMs);
    };
    const onVisible = (): void => {
      window.clearTimeout(timer);
      if (!document.hidden) void call();
    };
    document.addEventListener("visibilitychange", onVisible);
    if (!document.hidden) void call();
    return () => {
      ended.abort();
      window.clearTimeout(timer);
      document.removeEventListener("visibilitychange", onVisible);
    };
  }, [method, bodyText, everyMs, round, isRefused]);
  return { ...state, refresh: () => setRound((before) => before + 1) };
}

// What the gateway returns: 64-bit integers are strings, bytes are in base64, and zeros are left
// out.

export type Int64 = string | undefined;

export function int(value: Int64 | number): number {
  return Number(value ?? 0);
}

/** Returns a string with one character per byte. */
export function characters(base64: string | undefined): string {
  return atob(base64 ?? "");
}

export function bytesOf(base64: string | undefined): Uint8Array {
  return Uint8Array.from(characters(base64), (character) => character.charCodeAt(0));
}

export interface KeyValue {
  readonly key: string;
  readonly create_revision: string;
  readonly mod_revision: string;
  readonly version: string;
  readonly value?: string;
  readonly lease?: string;
}

export interface RangeResponse {
  readonly header: { readonly revision?: string };
  readonly kvs?: readonly KeyValue[];
  readonly count?: string;
}
