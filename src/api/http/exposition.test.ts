import assert from "node:assert/strict";
import { test } from "node:test";
import { Counter, Family, Gauge, Histogram } from "../../base/metrics.ts";
import { formatNumber, gauges, histograms, oncePerScrape, renderMetrics } from "./exposition.ts";

test("numbers are formatted as in the Go Prometheus client", () => {
  const cases: [number, string][] = [
    [0, "0"],
    [1, "1"],
    [-1, "-1"],
    [0.001, "0.001"],
    [0.0001, "0.0001"],
    [0.00001, "1e-05"],
    [999999, "999999"],
    [1000000, "1e+06"],
    [1048576, "1.048576e+06"],
    [2147483648, "2.147483648e+09"],
    [Number.POSITIVE_INFINITY, "+Inf"],
  ];
  for (const [value, text] of cases) assert.equal(formatNumber(value), text);
});

test("counters, labeled families and histograms are printed in the text format", () => {
  const requests = new Counter();
  requests.add(3);
  const family = new Family(["type"], () => new Gauge());
  family.with('a"b\\').set(2);
  const seconds = new Histogram([0.1, 1]);
  for (const value of [0.05, 0.1, 0.5, 7]) seconds.observe(value);
  const texts = renderMetrics(
    [
      { name: "z_total", kind: "counter", help: "Requests.", source: requests },
      { name: "b_seconds", kind: "histogram", help: "Time.", source: seconds },
      { name: "a_by_type", kind: "gauge", help: "By type.", source: family },
      { name: "n_none", kind: "gauge", help: "Nothing yet.", source: () => [] },
    ],
    /* includeNames */ true,
  );
  assert.equal(
    [...texts].join(""),
    `# HELP a_by_type By type.
# TYPE a_by_type gauge
a_by_type{type="a\\"b\\\\"} 2
# HELP b_seconds Time.
# TYPE b_seconds histogram
b_seconds_bucket{le="0.1"} 2
b_seconds_bucket{le="1"} 3
b_seconds_bucket{le="+Inf"} 4
b_seconds_sum 7.65
b_seconds_count 4
# HELP z_total Requests.
# TYPE z_total counter
z_total 3
`,
  );
});

test("a scrape shows what has changed since the previous one, under each name", () => {
  const family = new Family(["type"], () => new Gauge());
  const seconds = new Histogram([1]);
  const scrape = (): string[] => {
    const metrics = [
      ...gauges({ a: ["", family], b: ["", family] }),
      ...histograms({ c: ["", seconds] }),
    ];
    return [...renderMetrics(metrics, true)].join("").match(/^[abc].*/gm)!;
  };
  family.with("x").set(2);
  assert.deepEqual(scrape(), scrape());
  family.with("x").set(0);
  seconds.observe(0.5);
  assert.deepEqual(scrape(), [
    'a{type="x"} 0',
    'b{type="x"} 0',
    'c_bucket{le="1"} 1',
    'c_bucket{le="+Inf"} 1',
    "c_sum 0.5",
    "c_count 1",
  ]);
});

test("metrics share a measurement within a scrape, but not between scrapes", () => {
  let count = 0;
  const measure = oncePerScrape(() => ++count);
  const metrics = gauges({
    a: ["", (_, scrape) => measure(scrape)],
    b: ["", (_, scrape) => measure(scrape)],
  });
  const scrape = () => [...renderMetrics(metrics, true)].join("").match(/^[ab].*/gm);
  assert.deepEqual(
    [scrape(), scrape()],
    [
      ["a 1", "b 1"],
      ["a 2", "b 2"],
    ],
  );
});
