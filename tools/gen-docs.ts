// `npm run gen:docs`: regenerates the reference pages in docs/reference/ from the code, and the
// alert rules.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { referencePages } from "./docs/reference.ts";
import { ROOT } from "./paths.ts";

for (const [path, text] of await referencePages()) writeFileSync(join(ROOT, path), text);
