import assert from "node:assert/strict";
import { test } from "node:test";
import { FLAG_CASES } from "../../test/compat/flags/table.ts";
import { ETCD_VERSION } from "../base/etcd-version.ts";
import { buildConfig, FLAGS, FlagValues, findFlag } from "../config/flags.ts";
import { etcdHasFlag } from "../config/releases.ts";
import { checkRollback, type StoredData } from "./rollback-check.ts";

type Settings = Readonly<Record<string, string>>;

function findingsOf(version: string, settings: Settings, data: Partial<StoredData>) {
  const values = new FlagValues();
  for (const [name, text] of Object.entries(settings)) values.parse(findFlag(name)!, text);
  const findings = { errors: new Set<string>(), warnings: new Set<string>() };
  const loaded = {
    config: buildConfig(values, "flags"),
    settingNames: values.names(),
    commandLineNames: [],
    looselyTypedKeys: [],
  };
  checkRollback(version, loaded, { clusterVersion: "3.5.0", sizeBytes: 1e6, ...data }, findings);
  return { errors: [...findings.errors].join("\n"), warnings: [...findings.warnings].join("\n") };
}

const NONE = /^$/;
const NAMES = { "peer-cert-allowed-cn": "n1,n2" };
const CASES: readonly [string, Settings, Partial<StoredData>, RegExp][] = [
  ["3.5.1", { "snapshot-count": "5000", "peer-cert-allowed-cn": "member" }, {}, NONE],
  ["3.4.23", {}, {}, NONE],
  ["3.5.1", { "auth-legacy-access": "allow" }, {}, NONE],
  ["3.5", {}, {}, /needs a release/],
  ["3.3.27", {}, {}, /needs a release/],
  ["3.7.5", { "auto-repair": "false" }, {}, /not have --auto-repair \(ETCD_AUTO_REPAIR\)/],
  ["3.5.37", { "log-format": "console" }, {}, /not have --log-format/],
  ["3.4.25", { "tls-min-version": "TLS1.3" }, {}, NONE],
  ["3.5.7", { "tls-min-version": "TLS1.3" }, {}, /not have --tls-min-version/],
  ["3.6.0", { "tls-min-version": "TLS1.3" }, {}, NONE],
  ["3.5.14", NAMES, {}, /--peer-cert-allowed-cn as a single name/],
  ["3.5.15", NAMES, {}, NONE],
  ["3.5.1", {}, { sizeBytes: 2.1e9 }, /has 2.1 GB.*quota of 2.1 GB/],
  ["3.5.1", { "quota-backend-bytes": "900000" }, {}, /etcdctl reclaim/],
  ["3.5.1", { "quota-backend-bytes": "-1" }, { sizeBytes: 9e9 }, NONE],
  ["3.6.4", {}, { clusterVersion: "3.7.0" }, /downgrade enable 3\.6/],
  ["3.6.4", {}, { clusterVersion: "3.6.0" }, NONE],
  ["3.4.23", {}, { clusterVersion: "3.7.0" }, /cluster version is 3\.7\.0/],
];

test("a rollback is refused if that release would not start or accept writes", () => {
  for (const [version, settings, data, expected] of CASES) {
    const { errors } = findingsOf(version, settings, data);
    assert.match(errors, expected, JSON.stringify([version, settings, data, errors]));
  }
});

test("a rollback is refused if etcd would reject the type of a value in the file", () => {
  const findings = { errors: new Set<string>(), warnings: new Set<string>() };
  const config = buildConfig(new FlagValues(), "file");
  const loaded = { config, settingNames: [], commandLineNames: [], looselyTypedKeys: ["cors"] };
  checkRollback("3.7.5", loaded, { clusterVersion: "3.7.0", sizeBytes: 1 }, findings);
  assert.match([...findings.errors].join(), /^etcd rejects the type of cors /);
});

test("a rollback without a retention warns that the database will fill up", () => {
  assert.match(findingsOf("3.5.1", {}, {}).warnings, /will fill up/);
  assert.equal(findingsOf("3.5.1", { "auto-compaction-retention": "1h" }, {}).warnings, "");
});

test("the table of releases knows every flag that only Quorate has", () => {
  const etcdFlags = new Set(["version", ...FLAG_CASES.map(({ name }) => name)]);
  for (const { name } of FLAGS) {
    assert.equal(etcdHasFlag(ETCD_VERSION, name), etcdFlags.has(name), name);
  }
});
