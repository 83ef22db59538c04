#!/usr/bin/env bash
# Every gate that CI runs, cheapest first. Reads the tree, changes nothing in it.
#
# usage: scripts/check.sh
set -euo pipefail
cd "$(dirname "$0")/.."

step() {
    local name=$1 begin=$SECONDS
    shift
    printf '\n== %s\n' "$name"
    "$@"
    printf -- '-- %s: %d s\n' "$name" $((SECONDS - begin))
}

# The README's own test command is what is run, so that the README cannot promise another.
readme_test=$(grep -o 'cargo test --workspace[^`]*' README.md | head -n 1)

step "format" cargo fmt --all --check
# It stands on the standard library alone, so that it can speak before anything is compiled; it is among the tests, too.
shape() {
    local built
    built=$(mktemp)
    CARGO_MANIFEST_DIR=$PWD rustc --edition 2024 --test tests/layering.rs -o "$built"
    "$built" --quiet
    rm -f "$built"
}
step "shape" shape
step "lint" scripts/lint.sh
step "clippy" cargo clippy --workspace --all-targets --locked -- -D warnings
step "clippy, as released" cargo clippy --workspace --locked -- -D warnings
benchmark() {
    cargo fmt --manifest-path bench/Cargo.toml --check
    cargo clippy --manifest-path bench/Cargo.toml --all-targets --locked -- -D warnings
    python3 -B -m unittest discover --quiet --start-directory bench/report
}
step "benchmark tools" benchmark
step "docs" env RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --document-private-items --locked --quiet
if command -v cargo-deny >/dev/null; then
    step "dependencies" cargo deny --locked check bans licenses sources
    if cargo deny --locked fetch db >/dev/null 2>&1; then
        step "advisories" cargo deny --locked check advisories
    else
        echo "advisories: skipped, their database cannot be reached"
    fi
else
    echo "dependencies: cargo-deny is not installed (cargo install --locked cargo-deny)" >&2
    exit 1
fi
# shellcheck disable=SC2086 # the command is split into its words on purpose
step "tests" $readme_test
