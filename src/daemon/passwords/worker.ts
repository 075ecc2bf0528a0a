// The worker thread that runs bcrypt in JavaScript when hasher.ts cannot use the native addon.

import { hashSync } from "bcryptjs";
import { serveRequests } from "../../io/worker-thread.ts";

export interface PasswordRequest {
  readonly password: string;
  /** The version, cost and salt, as at the start of a hash. */
  readonly setting: string;
}

serveRequests<PasswordRequest, string>(({ password, setting }) => hashSync(password, setting));
