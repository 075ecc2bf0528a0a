// Quorate's diagnostic commands against unmodified etcd, with TLS and authentication.

import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { etcdBinary } from "../../../tools/stock.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { CLIENT_NAME, ProcessCluster } from "../../support/process-cluster.ts";
import { variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { operatorOf } from "./operator.ts";

const root = temporaryDirectory("etcd-tools");
const FLAGS = ["--quota-backend-bytes=4000000", "--bcrypt-cost=4"];

for (const version of variants(["3.6", "3.4", "3.5.1", "3.5", "3.7"] as const, 1)) {
  test(`the commands diagnose and repair etcd ${version}`, {
    timeout: 200_000,
  }, async (context) => {
    const directory = mkdtempSync(join(root, version));
    const tls = new ClusterCertificates(directory, new CertificateAuthority(directory));
    const programs = Array(3).fill(etcdBinary(version));
    const cluster = await ProcessCluster.start(directory, programs, {
      tls,
      flags: FLAGS,
      hasDefaultTimeouts: true,
    });
    context.after(() => cluster.close());
    const leader = await cluster.leader();
    const { kv, auth, lease } = leader.client;
    // The test's own client is authenticated by its certificate.
    for (const name of ["root", CLIENT_NAME]) {
      await auth.userAdd({ name, password: "secret" });
      await auth.userGrantRole({ user: name, role: "root" });
    }
    await auth.userAdd({ name: "guest", password: "secret" });
    await auth.authEnable();
    const { certFile, keyFile } = tls.filesOf("operator");
    const certificate = {
      ETCDCTL_CACERT: tls.trustedFile,
      ETCDCTL_CERT: certFile,
      ETCDCTL_KEY: keyFile,
    };
    const { ctl, validate } = operatorOf(leader, { ...certificate, ETCDCTL_USER: "root:secret" });
    const put = (key: string, bytes = 1) =>
      kv.put({ key: Buffer.from(key), value: Buffer.alloc(bytes, "x") });
    const flags = [
      `--peer-cert-file=${certFile}`,
      `--peer-key-file=${keyFile}`,
      "--auth-legacy-access=deny",
    ];
    const isRolling = version === "3.7";
    const ready = isRolling ? /^0 READY.*one member at a time/ : /^0 READY.*stop ALL/;

    assert.match(await ctl("status"), /^0 HEALTHY.*(healthy +etcd 3.*){3}4\.0 MB.*Not checked/s);
    assert.match(await ctl("member ok-to-stop m1"), /^0 OK/);

    for (let n = 0; n < 10; n++) await put(`/app/${n}`);
    await kv.deleteRange({ key: Buffer.from("/app/"), rangeEnd: Buffer.from("/app0") });
    assert.match(await ctl("history /app/ --prefix"), /^1 .*cannot be listed.*--snapshot/s);
    const snapshot = join(directory, "after-delete.db");
    assert.match(await ctl(`snapshot save ${snapshot}`), /^0 /);
    assert.match(
      await ctl(`history /app/3 --snapshot=${snapshot}`),
      /^0 .*12 +\S+ +deleted.*5 +\S+ +created/s,
    );
    const changes = await ctl(`history /app/ --prefix --snapshot=${snapshot}`);
    const [, revert] = /etcdctl (revert .*)/.exec(changes) ?? assert.fail(changes);
    assert.match(await ctl(`${revert} --yes`), /^0 (?!.*RangeStream)/s);
    assert.match(await ctl("get /app/ --prefix --print-value-only"), /^0 (x\n){10}$/);
    assert.match(await ctl("du"), /^0 LIVE .* 10 .*\/app\/\n.*history is not shown/s);

    const writer = setInterval(
      () => void Promise.all([put("/service/pg/status"), lease.leaseGrant({ ttl: 2 })]),
      20,
    );
    const busy = await Promise.all([ctl("top --interval=1s"), validate("--migration", ...flags)]);
    clearInterval(writer);
    assert.match(busy[0], /^0 .* \/service\/pg\/\n.* \/service\/pg\/status\n/s);
    assert.match(busy[1], ready);

    const { id } = await lease.leaseGrant({ ttl: 600 });
    const lockKey = Buffer.from(`/lock/${id.toString(16)}`);
    for (let attempt = 0; attempt < 100; attempt++) {
      await kv.put({ key: lockKey, lease: id });
      await kv.deleteRange({ key: lockKey });
    }
    await assert.rejects(
      async () => {
        for (;;) await put("/service/pg/status", 100_000);
      },
      { message: /database space exceeded/ },
    );
    assert.match(await ctl("status"), /^2 CRITICAL: the backend quota.*etcdctl reclaim/s);
    assert.match(
      await ctl("du"),
      /^0 .* MB .*\/service\/pg\/.*quota 4\.0 MB.*polled-lock \/lock\/.*whole database/s,
    );
    assert.match(await ctl("history /app/3"), /^0 .* created.*12 +\S+ +deleted.*5 +\S+ +created/s);
    const guest = operatorOf(leader, { ...certificate, ETCDCTL_USER: "guest:secret" });
    for (const command of ["du", "reclaim --yes"]) {
      assert.match(
        await guest.ctl(command),
        /^1 (?!.*"level"|.*rpc error).*needs the root role.*--user root/s,
      );
    }
    const reclaimed = await ctl("reclaim --yes");
    assert.match(
      reclaimed,
      /^0 .*4\.0 MB.*accepts writes.*never been compacted.*retention.*Migrate/s,
    );
    assert.doesNotMatch(reclaimed, /"level"/);
    assert.match(await ctl("history /app/3"), /^0 .*compacted at revision/s);
    assert.match(await validate("--migration", ...flags), ready);

    const [second, third] = cluster.members.filter((member) => member !== leader);
    await second!.stop();
    assert.match(await ctl("status"), /^1 DEGRADED: m. is unreachable/);
    assert.match(await validate("--migration", ...flags), /^1 .*unreachable.*NOT READY/s);
    await third!.stop();
    assert.match(await ctl("status"), /^2 CRITICAL: .*quorum/);
  });
}
