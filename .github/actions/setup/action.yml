name: Set up
description: Installs the oldest supported Node.js, Go and the npm dependencies.
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v4
      with:
        # The oldest supported version. Jobs that need a newer one install it (tools/jobs.ts).
        node-version: 20
        cache: npm
    - uses: actions/setup-go@v5
      with:
        go-version-file: test/compat/stock/go.mod
        # The tests run as root, whose Go cache this action cannot save.
        cache: false
    - run: npm ci --ignore-scripts
      shell: bash
