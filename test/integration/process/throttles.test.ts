import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";

test("a throttle on a certificate name also covers the JSON gateway", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-throttles-"));
  const issuer = new CertificateAuthority(folder, "authority");
  const tls = new ClusterCertificates(folder, issuer);
  const cluster = await ProcessCluster.start(folder, [OUR_ETCD], { tls });
  t.after(async () => {
    await cluster.close();
    rmSync(folder, { recursive: true, force: true });
  });
  const clientNamed = (name: string) => {
    const { certFile, keyFile } = issuer.issue(name, { hosts: [], usages: ["clientAuth"] });
    const [ca, cert, key] = [tls.trustedFile, certFile, keyFile].map((file) => readFileSync(file));
    const options = { method: "POST", headers: { "Quorate-Console": "1" }, ca, cert, key };
    return (method: string, body: object): Promise<string> =>
      new Promise((resolve, reject) => {
        const url = `${cluster.members[0]!.endpoint}/v3/${method}`;
        request(url, { ...options, agent: false }, (response) => {
          response.toArray().then((chunks) => resolve(chunks.join("")), reject);
        })
          .on("error", reject)
          .end(JSON.stringify(body));
      });
  };
  const [admin, batch] = [clientNamed("admin"), clientNamed("batch")];
  const selector = { certificate_name: "batch" };
  const put = { key: "aw==" };
  assert.match(await admin("admin/throttle/add", { selector, block: true }), /"expires_in_ms"/);
  assert.match(await batch("kv/put", put), /too many requests/);
  assert.match(await admin("kv/put", put), /"revision"/);
  await admin("admin/throttle/remove", { selector });
  assert.match(await batch("kv/put", put), /"revision"/);
});
