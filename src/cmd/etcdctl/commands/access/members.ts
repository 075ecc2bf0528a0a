// Finds out what each member of a cluster runs.

import { printable } from "../../../../base/printable.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import { Cluster } from "../../../../client/rpc/generated/cluster.ts";
import { Maintenance } from "../../../../client/rpc/generated/maintenance.ts";
import type { HealthReport, MemberHealth } from "../../../../wire/generated/messages/quorate.ts";
import { Code } from "../../../../wire/status.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { codeOf, EndpointClient, failureText } from "../admin/endpoints.ts";
import type { MemberFacts } from "./refusals.ts";

type Probe =
  | { readonly kind: "quorate"; readonly report: HealthReport }
  | { readonly kind: "etcd"; readonly id: bigint | undefined; readonly version: string }
  | { readonly kind: "failed"; readonly reason: string };

function probe(session: CtlSession, url: string): Promise<Probe> {
  return EndpointClient.once(session, url, async (admin, connection): Promise<Probe> => {
    try {
      return { kind: "quorate", report: await admin.status(session.callOptions) };
    } catch (error) {
      if (codeOf(error) !== Code.Unimplemented) throw error;
      const { header, version } = await new Maintenance(connection).status(session.callOptions);
      return { kind: "etcd", id: header?.memberId, version };
    }
  }).catch((error) => ({ kind: "failed", reason: printable(failureText(error)) }));
}

function factsOf({ name, report, etcdVersion, probeError }: MemberHealth): MemberFacts {
  if (report !== undefined) {
    const setting = report.settings.find((one) => one.flag === "client-cert-auth");
    return { name, runs: "quorate", ignoresCertificates: setting?.value === "false" };
  }
  if (etcdVersion !== "") return { name, runs: "etcd", version: etcdVersion };
  return { name, runs: "unknown", reason: printable(probeError || "it has not responded") };
}

/**
 * A Quorate member reports on all members. Otherwise each member is probed, at the URLs that it
 * advertises if it is not in --endpoints. A member without a name has never started.
 */
export async function readMembers(session: CtlSession, client: CallEngine): Promise<MemberFacts[]> {
  const probes = new Map<string, Probe>();
  const probeAll = (urls: readonly string[]) =>
    Promise.all(urls.map(async (url) => probes.set(url, await probe(session, url))));
  const reported = (): MemberFacts[] | undefined =>
    [...probes.values()]
      .find((one) => one.kind === "quorate")
      ?.report.members.filter(({ name }) => name !== "")
      .map(factsOf);
  const versionOf = (id: bigint): string | undefined =>
    [...probes.values()].filter((one) => one.kind === "etcd").find((one) => one.id === id)?.version;

  await probeAll(client.endpoints);
  const fromEndpoints = reported();
  if (fromEndpoints !== undefined) return fromEndpoints;
  const list = await new Cluster(client).memberList({}, session.callOptions);
  const members = list.members.filter(({ name }) => name !== "");
  await probeAll(members.flatMap(({ id, clientURLs }) => (versionOf(id) ? [] : clientURLs)));
  return (
    reported() ??
    members.map(({ id, name, clientURLs }): MemberFacts => {
      const version = versionOf(id);
      if (version !== undefined) return { name, runs: "etcd", version };
      const result = probes.get(clientURLs[0] ?? "");
      const reason = result?.kind === "failed" ? result.reason : "its URL leads to another member";
      return { name, runs: "unknown", reason };
    })
  );
}
