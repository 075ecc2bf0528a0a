// Admin.Logout: revokes the caller's token. etcd has no such method.

import type { ServiceContext } from "../../api/common/context.ts";
import { unaryRpc } from "../../api/common/send.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { Method } from "../../wire/rpc.ts";

export function logoutMethod(
  { headers }: Pick<ServiceContext, "headers">,
  auth: Pick<Authentication, "logOut">,
): [string, Method] {
  return unaryRpc(Paths.Admin.Logout, (call, _request, respond) => {
    auth.logOut(call, (revoked) => respond({ header: headers.encode(), revoked }));
  });
}
