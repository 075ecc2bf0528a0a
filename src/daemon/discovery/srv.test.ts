import assert from "node:assert/strict";
import { isIP } from "node:net";
import { test } from "node:test";
import { silentLogger } from "../../base/log.ts";
import { parseUrls } from "../../config/urls.ts";
import { clusterFromDns, type DnsResolver } from "./srv.ts";

const addresses: Readonly<Record<string, string>> = {
  "a.example": "10.0.0.1",
  "b.example": "10.0.0.2",
  "c.example": "10.0.0.3",
};

/** Returns a fake resolver with these SRV records. Any other lookup fails. */
function dns(records: Readonly<Record<string, readonly string[]>>): DnsResolver {
  return {
    async srv(name) {
      const found = records[name];
      if (found === undefined) throw new Error(`querySrv ENOTFOUND ${name}`);
      return found.map((host) => ({ name: `${host}.`, port: 2380 }));
    },
    async addresses(host) {
      if (isIP(host) !== 0) return [host];
      const address = addresses[host.replace(/\.$/, "")];
      if (address === undefined) throw new Error(`getaddrinfo ENOTFOUND ${host}`);
      // Every name is dual-stack, and its IPv6 address comes first.
      return [`fd00::${address.slice(-1)}`, address];
    },
  };
}

function settings(url = "http://a.example:2380", discoverySrvName = "") {
  const advertisePeerUrls = parseUrls([url]);
  return { name: "m1", discoverySrv: "example", discoverySrvName, advertisePeerUrls };
}

test("this host's record gets the member's name, and the other records are numbered", async () => {
  const found = await clusterFromDns(
    settings(),
    silentLogger,
    dns({ "_etcd-server._tcp.example": ["b.example", "a.example", "c.example"] }),
  );
  assert.equal(found, "0=http://b.example:2380,m1=http://a.example:2380,1=http://c.example:2380");
});

test("a record's target is resolved as an absolute name", async () => {
  const fake = dns({ "_etcd-server._tcp.example": ["b.example", "a.example"] });
  // A wildcard in a search domain answers for every relative name.
  const addresses = async (host: string) => (host.endsWith(".") ? fake.addresses(host) : [host]);
  const found = await clusterFromDns(settings("http://10.0.0.1:2380"), silentLogger, {
    ...fake,
    addresses,
  });
  assert.equal(found, "0=http://b.example:2380,m1=http://a.example:2380");
});

test("services with a suffix and with TLS are looked up", async () => {
  const found = await clusterFromDns(
    settings("https://a.example:2380", "red"),
    silentLogger,
    dns({ "_etcd-server-ssl-red._tcp.example": ["a.example", "b.example"] }),
  );
  assert.equal(found, "m1=https://a.example:2380,0=https://b.example:2380");
});

test("discovery fails without records, or if this member is not in them", async () => {
  await assert.rejects(
    clusterFromDns(settings(), silentLogger, dns({})),
    /error querying DNS SRV records for _etcd-server-ssl querySrv ENOTFOUND/,
  );
  const others = dns({ "_etcd-server._tcp.example": ["b.example"] });
  await assert.rejects(
    clusterFromDns(settings(), silentLogger, others),
    /cannot find local etcd member "m1" in SRV records/,
  );
});

test("an http record does not match a member that advertises https", async () => {
  const records = dns({ "_etcd-server._tcp.example": ["a.example", "b.example"] });
  await assert.rejects(
    clusterFromDns(settings("https://a.example:2380"), silentLogger, records),
    /cannot find local etcd member "m1"/,
  );
  const only = dns({ "_etcd-server._tcp.example": ["a.example"] });
  await assert.rejects(
    clusterFromDns(settings("https://a.example:2380"), silentLogger, only),
    /scheme mismatch with expected peer https:\/\/a\.example:2380/,
  );
});

test("a member that advertises one address of a dual-stack name finds itself", async () => {
  const records = dns({ "_etcd-server._tcp.example": ["a.example"] });
  const found = await clusterFromDns(settings("http://10.0.0.1:2380"), silentLogger, records);
  assert.equal(found, "m1=http://a.example:2380");
});
