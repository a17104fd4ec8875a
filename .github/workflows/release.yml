name: Release
on:
  push:
    tags: [v*]
permissions: {}
concurrency: release
jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.100-bookworm # zizmor: ignore[unpinned-images]
    permissions:
      contents: write # Creates the GitHub release.
      packages: write # Pushes the image and the charts.
      id-token: write # Signs with the workflow's identity.
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: .ci/install release
      - name: Log in
        env:
          GH_TOKEN: ${{ github.token }}
        run: echo "$GH_TOKEN" | oras login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
      - run: image/release --keyless "ghcr.io/$GITHUB_REPOSITORY"
      - name: Publish the archives
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See docs/CHANGELOG.md." target/artifacts/*
