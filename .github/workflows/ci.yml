name: CI

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
    inputs:
      artifact:
        description: The release to test, instead of a new build.
        type: string
        required: true

permissions:
  contents: read

jobs:
  ci:
    name: ${{ matrix.group }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        group: [unit, integration, compat, static]
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
      - uses: ./.github/actions/setup
        with:
          artifact: ${{ inputs.artifact }}
      # Some tests mount file systems and create namespaces, which needs root.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run ${{ matrix.group }}
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        if: ${{ !cancelled() }}
        with:
          name: ci-${{ matrix.group }}
          path: reports
