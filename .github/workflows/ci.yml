name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm # zizmor: ignore[unpinned-images]
      # The tests mount volumes, create namespaces and run container engines, whose storage cannot be on an overlay.
      options: --privileged --init
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: .ci/run
