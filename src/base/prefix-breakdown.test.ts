import assert from "node:assert/strict";
import { test } from "node:test";
import { breakDown } from "./prefix-breakdown.ts";

function listed(sizes: Record<string, number>): string[] {
  const rows = Object.entries(sizes).map(([prefix, size]) => {
    return { prefix, size, depth: prefix.split("/").length - 1 };
  });
  return breakDown(
    rows,
    ({ size }) => size,
    ({ prefix }) => prefix === "/",
  ).map(({ prefix }) => prefix);
}

test("a Kubernetes cluster opens on its resources, despite the API server's key at the root", () => {
  const top = { "": 101, "/": 100, "/registry/": 100 };
  const resources = { "/registry/pods/": 60, "/registry/pods/a/": 60, "/registry/secrets/": 40 };
  assert.deepEqual(listed({ ...top, ...resources }), ["/registry/pods/", "/registry/secrets/"]);
});

test("a prefix that holds nearly everything is listed by its children, beside its siblings", () => {
  assert.deepEqual(listed({ "": 100, "a/": 95, "a/x/": 90, "a/y/": 5, "b/": 5, "b/x/": 5 }), [
    "a/x/",
    "a/y/",
    "b/",
  ]);
});

test("a prefix whose keys are directly under it stays listed", () => {
  assert.deepEqual(listed({ "": 100, "a/": 100, "a/x/": 1 }), ["a/"]);
  assert.deepEqual(listed({ "": 0 }), []);
});

test("a prefix with many small directories is listed whole, whatever its share", () => {
  for (const count of [30, 300, 3000]) {
    const jobs = Object.fromEntries(Array.from({ length: count }, (_, n) => [`/jobs/${n}/`, 1]));
    const top = { "": count + 20, "/": count + 20, "/config/": 20, "/jobs/": count };
    assert.deepEqual(listed({ ...top, ...jobs }), ["/config/", "/jobs/"]);
  }
});
