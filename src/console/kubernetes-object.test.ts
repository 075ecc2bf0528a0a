import assert from "node:assert/strict";
import { test } from "node:test";
import { kubernetesValue } from "../../test/support/kubernetes-value.ts";
import { decodeKubernetesObject } from "./kubernetes-object.ts";

const pod = kubernetesValue({
  apiVersion: "v1",
  kind: "Pod",
  name: "web-1",
  namespace: "shop",
  labels: { app: "web" },
  fields: {
    2: {
      2: [{ 1: "main", 2: "nginx:1.27", 8: { 1: [{ 1: "cpu", 2: { 1: "10m" } }] } }],
      10: "",
      11: 1,
      900: { 1: "new" },
    },
    3: { 1: "Running" },
  },
});

test("known pod fields are decoded by name, and unknown fields by number", () => {
  assert.deepEqual(decodeKubernetesObject(pod), {
    apiVersion: "v1",
    kind: "Pod",
    metadata: {
      name: "web-1",
      namespace: "shop",
      uid: "9d1c0a52-6a3e-4b0e-8a53-0d7f4f0c9d11",
      creationTimestamp: "2026-12-23T04:26:40Z",
      labels: { app: "web" },
      managedFields: "1 not shown",
    },
    spec: {
      containers: [{ name: "main", image: "nginx:1.27", resources: { limits: { cpu: "10m" } } }],
      hostNetwork: true,
      "900": { "1": "new" },
    },
    status: { phase: "Running" },
  });
});

test("ConfigMap data is decoded as a map, even with binary values", () => {
  const value = kubernetesValue({
    apiVersion: "v1",
    kind: "ConfigMap",
    name: "c",
    fields: {
      2: [{ 1: "a", 2: "\n{}" }, { 1: "b", 2: Uint8Array.of(0, 255) }, { 1: "__proto__" }],
    },
  });
  const { data } = decodeKubernetesObject(value) as { data: Record<string, string> };
  assert.deepEqual(Object.entries(data), [
    ["a", "\n{}"],
    ["b", "00 ff"],
    ["__proto__", ""],
  ]);
});

test("other values are rejected, and truncated or corrupted objects do not throw", () => {
  assert.equal(decodeKubernetesObject(Buffer.from("k8s")), undefined);
  assert.equal(decodeKubernetesObject(Buffer.from('{"kind":"Pod"}')), undefined);
  for (let length = 0; length < pod.length; length++)
    decodeKubernetesObject(pod.subarray(0, length));
  for (let i = 4; i < pod.length; i++) {
    const corrupted = Uint8Array.from(pod);
    corrupted[i]! ^= 0x55;
    decodeKubernetesObject(corrupted);
  }
});
