import assert from "node:assert/strict";
import { test } from "node:test";
import { switchProcedure } from "./switch-procedure.ts";

const ROLLING = /^READY to migrate\. .*one member at a time\.$/;
const NOT_ROLLING = /NOT READY for a rolling switch.*stop ALL members/;

for (const [versions, isAuthEnabled, memberCount, expected] of [
  [["3.4.23"], false, 3, /^READY to migrate\. .*stop ALL members/],
  [["3.5.1"], false, 3, ROLLING],
  [["3.5.4"], true, 3, NOT_ROLLING],
  [["3.7.5", "3.6.17"], true, 3, NOT_ROLLING],
  [["3.5.37"], true, 3, NOT_ROLLING],
  [["3.6.40"], true, 3, NOT_ROLLING],
  [["3.6.17"], false, 3, ROLLING],
  [["3.6.17"], true, 1, /stop the member/],
  [["3.7.5"], true, 3, ROLLING],
] as const) {
  test(`the switch of ${memberCount} members from ${versions}, with auth ${isAuthEnabled}`, () => {
    assert.match(switchProcedure({ memberCount, versions, isAuthEnabled }), expected);
  });
}
