import assert from "node:assert/strict";
import { test } from "node:test";
import { redactSecrets } from "./redact.ts";

test("passwords are hidden in every spelling of a flag, other words are kept", () => {
  const hidden: readonly (readonly [string, string])[] = [
    ["--user root:secret put a 1", "--user root:*** put a 1"],
    ["--user=root:se:cret get a", "--user=root:*** get a"],
    ["--user root --password secret get a:b", "--user root --password *** get a:b"],
    ["--password=secret --discovery-password=secret", "--password=*** --discovery-password=***"],
    ["user add ann:se:cret --user root:secret", "user add ann:*** --user root:***"],
    ["user add --interactive=false ann:secret", "user add --interactive=false ann:***"],
    ["--endpoints a:1 user get a:b", "--endpoints a:1 user get a:b"],
    [
      "--discovery-endpoints=https://a:secret@b:1,c:2",
      "--discovery-endpoints=https://a:***@b:1,c:2",
    ],
    ["--password= get a", "--password= get a"],
    ["--name m1 --initial-cluster m1=http://a:1", "--name m1 --initial-cluster m1=http://a:1"],
  ];
  for (const [line, shown] of hidden) assert.equal(redactSecrets(line.split(" ")).join(" "), shown);
});
