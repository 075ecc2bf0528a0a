version: 2
updates:
  # The release binaries embed Node.js, so its OpenSSL fixes reach users only through our releases.
  - package-ecosystem: npm
    directory: /tools/release
    schedule:
      interval: daily
    groups:
      embedded-node:
        patterns: ["node-linux-*"]
    ignore:
      # Moving to another release line needs benchmarks, and a change to .nvmrc.
      - dependency-name: "node-linux-*"
        update-types: ["version-update:semver-major"]
      # These must have the version of their package in the root, so update them together with it.
      - dependency-name: "@koromix/*"
      - dependency-name: "@node-rs/*"

  - package-ecosystem: npm
    directories: [/, /tools/lint, /test/fuzz/jazzer]
    schedule:
      interval: monthly
    groups:
      compatible:
        update-types: [minor, patch]
    ignore:
      # The types must describe the oldest supported Node.js.
      - dependency-name: "@types/node"
        update-types: ["version-update:semver-major"]

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/setup]
    schedule:
      interval: monthly
