// Records the transcripts again with the stock binaries. It keeps the commands and replaces the
// output, so review the diff.
//
//   node --import ./tools/register.js test/compat/golden/record.ts [PATTERN]

import { stockPrograms } from "./programs.ts";
import { listTranscripts, runTranscripts, writeTranscript } from "./transcripts.ts";

const pattern = new RegExp(process.argv[2] ?? "");
await runTranscripts(listTranscripts(pattern), stockPrograms(), (name, items) => {
  writeTranscript(name, items);
  console.log(`${name}: ${items.filter((item) => item.kind === "step").length} steps`);
});
