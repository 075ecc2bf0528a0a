// Lazy accessors for Node modules that are slow to load. A static import of a built-in module
// evaluates all its exports. `createRequire` would not help, because it loads Node's ESM loader.

// Fail early on older Node.js versions, where later failures would look like file corruption.
if (process.getBuiltinModule === undefined) {
  throw new Error(`Node.js 20.19 or newer is required, but this is ${process.version}`);
}

export function nodeCrypto(): typeof import("node:crypto") {
  return process.getBuiltinModule("node:crypto");
}

export function nodeTls(): typeof import("node:tls") {
  return process.getBuiltinModule("node:tls");
}

export function nodeZlib(): typeof import("node:zlib") {
  return process.getBuiltinModule("node:zlib");
}
