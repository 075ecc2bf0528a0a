# On its schedule, this runs the nightly set of tools/nightly.ts with a fresh seed. The release
# workflow calls it with the release set too, and with a fixed seed.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      artifact:
        description: The release to test, instead of a new build.
        type: string
        required: true
      sets:
        description: The options of `npm run nightly` that select the jobs.
        type: string
        required: true
      seed:
        type: string
        required: true

permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
      # The binaries bundle many of the devDependencies, so those count too.
      - run: npm audit --include=dev --audit-level=moderate
      - run: npm audit --include=dev --audit-level=moderate --prefix tools/release

  list:
    runs-on: ubuntu-24.04
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
      seed: ${{ steps.list.outputs.seed }}
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
      - uses: ./.github/actions/setup
      - id: list
        run: |
          read -ra sets <<< "$SETS"
          jobs=$(npm run --silent nightly -- "${sets[@]}" --list --json)
          printf '%s\n' "jobs=$jobs" "seed=${SEED:-$((SRANDOM % 1000000000))}" >> "$GITHUB_OUTPUT"
        env:
          SETS: ${{ inputs.sets }}
          SEED: ${{ inputs.seed }}

  run:
    # The issue about a failure lists these names, so it keeps the seed after the logs have expired.
    name: ${{ matrix.job }}, seed ${{ needs.list.outputs.seed }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
      - uses: ./.github/actions/setup
        with:
          artifact: ${{ inputs.artifact }}
      # The jobs install packages and create namespaces, cgroups and containers, which needs root.
      - run: sudo --preserve-env env "PATH=$PATH" npm run nightly -- --install "$JOB"
        env:
          JOB: ${{ matrix.job }}
          QUORATE_TEST_SEED: ${{ needs.list.outputs.seed }}
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        if: ${{ !cancelled() }}
        with:
          name: nightly-${{ matrix.job }}
          path: reports
