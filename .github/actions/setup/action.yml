name: Set up
description: Installs the oldest supported Node.js, Go, micromamba and the npm dependencies.
inputs:
  artifact:
    description: An artifact with the output of `npm run release`, which the tests then use.
    default: ""
runs:
  using: composite
  steps:
    - uses: actions/setup-node@48b55a011bda9f5d6aeb4c2d9c7362e8dae4041e # v6.4.0
      with:
        # The oldest supported version. Jobs that need a newer one install it (tools/jobs.ts).
        node-version: 20
        cache: npm
    - uses: actions/setup-go@4a3601121dd01d1626a1e23e37211e3254c1c06c # v6.4.0
      with:
        go-version-file: test/compat/stock/go.mod
        # The tests run as root, whose Go cache this action cannot save.
        cache: false
    # setup-go turns off toolchain downloads, but the Kubernetes tests need a newer Go.
    - run: echo GOTOOLCHAIN=auto >> "$GITHUB_ENV"
      shell: bash
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
    - run: npm ci --ignore-scripts
      shell: bash
    - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
      if: inputs.artifact
      with:
        name: ${{ inputs.artifact }}
        path: dist/release
    - name: Unpack the release where tests can run it as any user
      if: inputs.artifact
      shell: bash
      working-directory: dist/release
      run: |
        sha256sum --check SHA256SUMS
        sudo mkdir /opt/quorate-release
        sudo tar xf quorate-*-"$(dpkg --print-architecture)".tar.xz -C /opt/quorate-release --strip-components=1
        printf '%s\n' "QUORATE_RELEASE=$PWD" QUORATE_PROGRAMS=/opt/quorate-release >> "$GITHUB_ENV"
