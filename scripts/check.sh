#!/usr/bin/env bash
# Runs the checks of the source and the tests. It changes nothing in the tree.
#
# usage: scripts/check.sh [static | tests | quick-build]     (default: static and tests)
#   static       formatting, linters, the manual, clippy, rustdoc and cargo-deny
#   tests        all Rust tests, of which some need the programs of .ci/install; the README's command runs last
#   quick-build  only builds what the README's command needs, so that CI can do that while other tests wait
# Environment: EXHAUSTIVE=1 adds repeated combinations, and tests the benchmark tools even if they are unchanged.
set -euo pipefail
cd "$(dirname "$0")/.."

step() {
    local name=$1 begin=$SECONDS
    shift
    printf '\n== %s\n' "$name"
    "$@"
    printf -- '-- %s: %d s\n' "$name" $((SECONDS - begin))
}

# The layering test needs only the standard library, so it can fail before anything is compiled.
shape() {
    local built
    built=$(mktemp)
    CARGO_MANIFEST_DIR=$PWD rustc --edition 2024 --test tests/layering.rs -o "$built"
    "$built" --quiet
    rm -f "$built"
}

benchmark_tools() {
    cargo fmt --manifest-path bench/Cargo.toml --check
    # Their dependencies take minutes to build, and that commit has passed this check.
    if [[ ${EXHAUSTIVE-} == 1 ]] || ! git diff --quiet 5df78445 -- bench/src 'bench/Cargo.*' rust-toolchain.toml 2>/dev/null; then
        cargo clippy --manifest-path bench/Cargo.toml --all-targets --locked --quiet -- -D warnings
        cargo test --manifest-path bench/Cargo.toml --locked --quiet
    fi
    python3 -B -m unittest discover --quiet --start-directory bench/report
}

dependencies() {
    command -v cargo-deny >/dev/null ||
        { echo "cargo-deny is not installed: run 'cargo install --locked cargo-deny'" >&2 && exit 1; }
    cargo deny --locked check bans licenses sources
    if cargo deny --locked fetch db >/dev/null 2>&1; then
        cargo deny --locked check advisories
    else
        echo "advisories: skipped, their database cannot be reached"
        [[ -z ${ALLOWED_SKIPS-} ]] || grep -qFx "advisories: their database cannot be reached" "$ALLOWED_SKIPS"
    fi
}

static_checks() {
    step "format" cargo fmt --all --check
    step "shape" shape
    step "lint" scripts/ci/lint.sh
    step "manual" scripts/ci/manual.sh
    step "dependencies" dependencies
    step "benchmark tools" benchmark_tools
    step "clippy" cargo clippy --workspace --all-targets --locked --quiet -- -D warnings
    # Test targets enable the feature `testing`, so only this run sees the code that is released.
    step "clippy, as released" cargo clippy --workspace --locked --quiet -- -D warnings
    step "docs and public API" scripts/ci/public-api.sh
}

# Running the README's own command keeps the README from promising another.
readme_tests() {
    local command
    read -ra command < <(grep -o '^cargo test [^#]*' README.md)
    "${command[@]}" "$@"
}

tests() {
    step "tests" cargo test --workspace -- --skip guarantees::
    step "tests with other programs" cargo test --workspace --test product -- --ignored
    step "guarantees" readme_tests
}

case ${1-} in
'') static_checks; tests ;;
static) static_checks ;;
tests) tests ;;
quick-build) step "quick build" readme_tests --no-run --quiet ;;
*) echo "usage: $0 [static | tests | quick-build]" >&2 && exit 2 ;;
esac
