// `import { connect } from "quorate"`: re-exports the `quorate-client` API.

export * from "../client/index.ts";
