import assert from "node:assert/strict";
import { basename } from "node:path";
import { test } from "node:test";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import { CertificateAuthority } from "../../../test/support/net/authority.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { renderMetrics } from "../../api/http/exposition.ts";
import { silentLogger } from "../../base/log.ts";
import { ExpiryMonitor } from "../../net/tls/expiry-monitor.ts";
import { HandshakeQueue } from "../../net/tls/handshake-queue.ts";
import { tlsMetrics } from "./metrics.ts";

test("each certificate's expiry time is exported as a metric", (t) => {
  const root = temporaryDirectory("rows", t);
  const clock = new SteppedClock(Date.now());
  const expiry = new ExpiryMonitor(clock, silentLogger);
  t.after(() => expiry.close());
  const member = new CertificateAuthority(root).issue("member", { days: 50 });
  expiry.add("client", member);
  const metrics = tlsMetrics(expiry, new HandshakeQueue(clock));
  const series =
    /^quorate_certificate_expiry_timestamp_seconds\{port="client",file="(.+)"\} (\S+)$/m;
  const [found, redacted] = [true, false].map((includeNames) =>
    series.exec([...renderMetrics(metrics, includeNames)].join("")),
  );
  assert.deepEqual([found?.[1], redacted?.[1]], [member.certFile, basename(member.certFile)]);
  const days = (Number(found![2]) - Date.now() / 1000) / 86_400;
  assert.ok(days > 49 && days < 51, `${days} days`);
});
