// Sends the requests that the console's page sends, for tests that need no browser.

import assert from "node:assert/strict";

interface ConsoleCall {
  readonly body?: object;
  readonly token?: string;
}

/** `endpoint` is `HOST:PORT`, and may be followed by a proxy's path prefix. */
function postAsConsole(
  endpoint: string,
  method: string,
  { body = {}, token }: ConsoleCall = {},
): Promise<Response> {
  const page = new URL(`http://${endpoint}/console`);
  const headers = { "Quorate-Console": "1", Origin: page.origin };
  return fetch(new URL(`v3/${method}`, page), {
    method: "POST",
    headers: token === undefined ? headers : { ...headers, Authorization: token },
    body: JSON.stringify(body),
  });
}

/** Returns the response's message. Rejects with the member's error. */
export async function callAsConsole<Message>(
  endpoint: string,
  method: string,
  call?: ConsoleCall,
): Promise<Message> {
  const response = await postAsConsole(endpoint, method, call);
  const text = await response.text();
  assert.ok(response.ok, `${method}: ${text}`);
  return JSON.parse(text);
}
