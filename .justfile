# `just quick` and `just check` never write; `just fix` does; `just long NAME` runs the large counts.

set shell := ["bash", "-cu"]

default:
    @just --list

# Check a change before a commit: rustfmt, Clippy and `cargo test`
quick:
    .ci/quick

# Everything that must hold before a change lands
check:
    .ci/run

# Run the slow and external tests of a subject: `just subject drills bucket`
subject *SUBJECTS:
    .ci/subject {{SUBJECTS}}

# Run or resume everything that a release needs, and commit the results: `just release-check --since COMMIT`
[no-exit-message]
release-check *ARGS:
    .ci/release-check {{ARGS}}

# Format, and take clippy's mechanical suggestions
fix:
    cargo fmt --all
    cargo fmt --manifest-path fuzz/Cargo.toml
    cargo clippy --fix --allow-dirty --workspace --all-targets --quiet
    cargo clippy --fix --allow-dirty --test external --quiet

# Three regions on this machine
up:
    cargo run -- dev

# The container image, as target/image/roadstead.tar
image:
    image/build

# The release archive with its checksum, in target/dist/
dist:
    image/dist

# Run a check with its large counts; published results go to docs/evidence/NAME.txt and the docs, to be committed
long NAME *ARGS:
    .ci/long {{NAME}} {{ARGS}}

# Take a screenshot of each console page, and update those in docs/console/
pictures:
    cargo build --locked --bins
    . .ci/selections && ROADSTEAD_PICTURES=target/screenshots node --test --test-name-pattern="$pictures" cluster-tests/console/console.test.mjs
    for file in docs/console/*.png; do cp "target/screenshots/$(basename "$file")" "$file"; done

# Run the benchmarks, or only the named ones: `just bench pull push`
bench *NAMES:
    cluster-tests/bench/install
    cargo bench --locked --quiet --profile dist --bench speed -- {{NAMES}}
