import assert from "node:assert/strict";
import { test } from "node:test";
import { shortDurationText } from "./duration-text.ts";
import { humanSize } from "./human-size.ts";

test("sizes are formatted as in etcd", () => {
  const shown = [0, 9, 10, 512, 999, 1000, 20_480, 1_572_864, 2147483648, 8589934592, 1e10];
  assert.deepEqual(shown.map(humanSize), [
    "0 B",
    "9 B",
    "10 B",
    "512 B",
    "999 B",
    "1.0 kB",
    "20 kB",
    "1.6 MB",
    "2.1 GB",
    "8.6 GB",
    "10 GB",
  ]);
});

test("time spans have one or two units", () => {
  const [min, h, day] = [60_000, 3_600_000, 86_400_000];
  assert.deepEqual(
    [0, min - 1, min, h, h + 5 * min, day, 4 * day + 3 * h, 23 * day + h, 800 * day].map(
      shortDurationText,
    ),
    ["0s", "59s", "1m", "1h", "1h 5m", "1d", "4d 3h", "23d", "800d"],
  );
});
