// The rule for a configuration that defeats authentication.

import type { Problem } from "../../wire/generated/messages/quorate.ts";
import { newProblem } from "../../wire/health-report.ts";
import { type Cluster, namesOf } from "./observation.ts";

export function peerPortProblems({ reporting }: Cluster): Problem[] {
  const exposed = reporting.filter(({ report }) => report.peerPortAdmitsClients);
  if (exposed.length === 0) return [];
  return [
    newProblem("peer-port-admits-clients", {
      severity: "WARNING",
      summary: `client certificates are accepted on the peer port of ${namesOf(exposed)}`,
      details: [
        "The peer port trusts the clients' CA and allows any name. An application that can reach that port can act as a member, and so read and change all keys regardless of its permissions.",
        "Set --peer-cert-allowed-cn to the common names of all members, on one member at a time.",
      ],
      runbook: "certificates",
    }),
  ];
}
