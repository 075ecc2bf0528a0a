// The rules for certificates that expire. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { listOf } from "../../base/english.ts";
import type { Certificate } from "../../wire/generated/messages/quorate.ts";
import { type KnownProblem, newProblem, type Severity } from "../../wire/problem-table.ts";
import { type Cluster, groupBy, namesOf } from "./observation.ts";

export function certificateName({ kind, subject }: Certificate): string {
  const noun = kind === "member" ? "certificate" : `${kind === "ca" ? "CA" : kind} certificate`;
  return subject === "" ? noun : `${noun} "${subject}"`;
}

export function certificateProblems({ reporting, unixMs }: Cluster): KnownProblem[] {
  const expiring = reporting
    .flatMap((member) => member.report.certificates.map((certificate) => ({ member, certificate })))
    .filter(({ certificate }) => certificate.severity !== "")
    .sort((a, b) => a.certificate.expiresUnixMs - b.certificate.expiresUnixMs);
  // Group identical certificates, because all members usually report the same CA and client
  // certificates.
  const groups = groupBy(expiring, ({ certificate }) =>
    [certificateName(certificate), certificate.expiresUnixMs].join(),
  );
  return groups.map((group) => {
    const [{ member, certificate }] = group;
    const { kind, expiresUnixMs } = certificate;
    const places = groupBy(group, (entry) => entry.certificate.source).map((sameSource) => {
      const { source } = sameSource[0].certificate;
      const names = namesOf(sameSource.map((entry) => entry.member));
      if (kind !== "client") return `${source} on ${names}`;
      return source === "" ? names : `${names} from ${source}`;
    });
    const leftMs = expiresUnixMs - unixMs;
    const when =
      leftMs > 0
        ? `expires in ${shortDurationText(leftMs)}`
        : `expired ${shortDurationText(-leftMs)} ago`;
    return newProblem("certificate-expiry", {
      severity: certificate.severity as Severity,
      memberId: member.id,
      summary: `the ${certificateName(certificate)} ${when}`,
      details: [
        kind === "client"
          ? `The client is connected to ${listOf(places)}.`
          : `The certificate is in ${listOf(places)}. If you replace the file, it is reloaded without a restart.`,
        kind === "self-signed"
          ? "Only clients that verify it are affected. To renew it, delete the file and restart the member."
          : "New connections cannot be established with an expired certificate.",
      ],
    });
  });
}
