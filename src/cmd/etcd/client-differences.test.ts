import assert from "node:assert/strict";
import { test } from "node:test";
import { clientDifferences } from "./client-differences.ts";

const ALWAYS = ["endpoint status", "etcdctl backup", "go_*", "negative revision"];
const TOPICS = [...ALWAYS, "bytes as an array", "412", "root role"];

function topicsOf(versions: string[], facts: { hasGateway?: true; hasUsers?: true }): unknown[] {
  const texts = clientDifferences({ versions, hasGateway: false, hasUsers: false, ...facts });
  return texts.map((text) => TOPICS.find((topic) => text.includes(topic)));
}

test("only the differences that apply to the cluster are listed", () => {
  const all = { hasGateway: true, hasUsers: true } as const;
  assert.deepEqual(topicsOf(["3.4.23"], all), TOPICS);
  assert.deepEqual(topicsOf(["3.5.1"], {}), ALWAYS);
  assert.deepEqual(topicsOf(["3.6.0", "3.5.1"], { hasUsers: true }), [...ALWAYS, "root role"]);
  assert.deepEqual(topicsOf(["3.6.0"], all), []);
  assert.deepEqual(topicsOf([], all), []);
});
