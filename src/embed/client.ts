// `import { connect } from "quorate"`: re-exports the `quorate-client` API.

export * from "../../packages/client/src/index.ts";
