name: Set up toolchains
description: Adds Go, Node.js and Python to the Rust image, which is all that .ci/install expects.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@44694675825211faa026b3c33043df3e48a5fa00 # v6.0.0
      with: {go-version: "1.27", cache: false}
    - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
      with: {node-version: "26", package-manager-cache: false}
    - uses: actions/setup-python@e797f83bcb11b83ae66e0230d6156d7c80228e7c # v6.0.0
      with: {python-version-file: .python-version}
    - shell: bash
      run: |
        apt-get update -qq
        apt-get install -y -qq gh
        rustup component add clippy rustfmt
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
