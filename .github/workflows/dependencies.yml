name: Dependencies
on:
  schedule:
    - cron: 17 4 * * 1
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.100-bookworm # zizmor: ignore[unpinned-images]
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - name: Check advisories
        run: .ci/install deny && cargo deny check advisories
