// Stands in for "buffer", which dns-packet requires, because an ES module bundle has no `require`.

module.exports = process.getBuiltinModule("node:buffer");
