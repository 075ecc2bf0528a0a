// The call that logs in. It has its own file, so that a login does not bring the rest of the Auth
// service into a bundle.

import {
  type AuthenticateRequestInit,
  type AuthenticateResponse,
  decodeAuthenticateResponse,
  encodeAuthenticateRequest,
} from "../wire/generated/codecs/rpc-auth.ts";
import { AuthPaths } from "../wire/generated/paths/auth.ts";
import type { UnaryMethod } from "./call-engine.ts";

export const authenticate: UnaryMethod<AuthenticateRequestInit, AuthenticateResponse> = {
  path: AuthPaths.Authenticate,
  effect: "write",
  encode: encodeAuthenticateRequest,
  decode: decodeAuthenticateResponse,
};
