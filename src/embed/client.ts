// `import { connect } from "quorate"`: the client of the package `quorate-client`.

export * from "../client/index.ts";
