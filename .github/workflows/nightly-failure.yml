# This is not a job of nightly.yml, because the release workflow calls that one, and would then have
# to grant it the permission to write issues.
name: Report a nightly failure

on:
  workflow_run:
    workflows: [Nightly]
    types: [completed]

permissions:
  actions: read
  issues: write

jobs:
  report:
    if: github.event.workflow_run.event == 'schedule' && github.event.workflow_run.conclusion != 'success'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - name: Open an issue, or comment on the open one
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          RUN_ID: ${{ github.event.workflow_run.id }}
          TITLE: The nightly run is failing
        run: |
          # shellcheck disable=SC2016 # The backticks are Markdown.
          gh run view "$RUN_ID" --json headSha,jobs,url --jq '
            "[The run](\(.url)) at \(.headSha) failed. To repeat a job, run `QUORATE_TEST_SEED=SEED npm run nightly -- JOB`.\n",
            (.jobs[] | select(.conclusion != "success") | "- [\(.name)](\(.url)): \(.conclusion)")' > body.md
          issue=$(gh issue list --app github-actions --search "in:title \"$TITLE\"" --json number --jq '.[0].number // empty')
          if [ -n "$issue" ]; then
            gh issue comment "$issue" --body-file body.md
          else
            gh issue create --title "$TITLE" --body-file body.md
          fi
