// A mutant that the cluster simulator and the bit rot simulation share.

import { Mvcc } from "../../../src/state/mvcc/mvcc.ts";
import { replace } from "./replace.ts";

/** Makes `Mvcc.loadRecord` skip its check. Returns a function that restores the check. */
export function loadUnverified(): () => void {
  return replace(Mvcc.prototype, "loadRecord", () => {
    return function (this: Mvcc, main, sub, _checksum, use) {
      this.unverifiedRecords.findRecord(main, sub, use);
    };
  });
}
