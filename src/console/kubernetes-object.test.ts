import assert from "node:assert/strict";
import { test } from "node:test";
import { kubernetesValue } from "../../test/support/kubernetes-value.ts";
import { kubernetesObject } from "./kubernetes-object.ts";

const pod = kubernetesValue({
  ...{ apiVersion: "v1", kind: "Pod", name: "web-1", namespace: "shop", labels: { app: "web" } },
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

test("the fields of a pod have their names, and those of a later release their numbers", () => {
  assert.deepEqual(kubernetesObject(pod), {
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

test("the data of a config map are a map, also if some are bytes", () => {
  const value = kubernetesValue({
    ...{ apiVersion: "v1", kind: "ConfigMap", name: "c" },
    fields: {
      2: [{ 1: "a", 2: "\n{}" }, { 1: "b", 2: Uint8Array.of(0, 255) }, { 1: "__proto__" }],
    },
  });
  const { data } = kubernetesObject(value) as { data: Record<string, string> };
  assert.deepEqual(Object.entries(data), [
    ["a", "\n{}"],
    ["b", "00 ff"],
    ["__proto__", ""],
  ]);
});

test("other values are no objects of Kubernetes, and damaged ones do not throw", () => {
  assert.equal(kubernetesObject(Buffer.from("k8s")), undefined);
  assert.equal(kubernetesObject(Buffer.from('{"kind":"Pod"}')), undefined);
  for (let length = 0; length < pod.length; length++) kubernetesObject(pod.subarray(0, length));
  for (let at = 4; at < pod.length; at++) {
    const damaged = Uint8Array.from(pod);
    damaged[at]! ^= 0x55;
    kubernetesObject(damaged);
  }
});
