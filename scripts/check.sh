#!/usr/bin/env bash
# Runs the checks of the source and the tests. It changes nothing in the tree.
#
# usage: scripts/check.sh [PART]     (default: static and tests)
#   static       lint and project
#     lint       formatting, linters and clippy
#     project    the manual, cargo-deny, the benchmark tools, and clippy without test features
#   tests        pool and readme, which need the programs of .ci/install
#     pool       the Rust tests, including those that need other programs
#     readme     the README's two commands
#   quick-build  only builds what those commands need, so that CI can do that while other tests wait
# Environment: EXHAUSTIVE=1 adds rustdoc, repeated combinations, .ci/release-only and unchanged benchmark tools.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=$PATH:${ONCEGATE_TOOLS:-$PWD/.oncegate/tools}/bin

# Runs a program, or a function of this script, up to its first failure.
step() { scripts/ci/timed.sh "$1" scripts/check.sh --step "${@:2}"; }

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
    if [[ ${EXHAUSTIVE-} == 1 ]] || ! git diff --quiet e67fb8e9 -- bench/src 'bench/Cargo.*' rust-toolchain.toml 2>/dev/null; then
        cargo clippy --manifest-path bench/Cargo.toml --all-targets --locked --quiet -- -D warnings
        cargo test --manifest-path bench/Cargo.toml --locked --quiet
    fi
    python3 -B -m unittest discover --quiet --start-directory bench/report
    python3 -B -m unittest discover --quiet --start-directory bench/figures
    python3 -B bench/figures/renew.py --check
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

documentation_comments() {
    RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --document-private-items --keep-going --locked --quiet
}

lint() {
    step "format" cargo fmt --all --check
    step "shape" shape
    step "features" scripts/ci/same-features.sh

    # Clippy checks our crates one after another, which leaves a core to the other linters.
    step "lint" scripts/ci/lint.sh &
    step "clippy" cargo clippy --workspace --all-targets --locked --quiet -- -D warnings
    wait $!
}

project() {
    step "manual" scripts/ci/manual.sh
    step "dependencies" dependencies
    step "benchmark tools" benchmark_tools
    # Test targets enable the feature `testing`, so only this run sees the code that is released.
    step "clippy, as released" cargo clippy --workspace --locked --quiet -- -D warnings
    [[ ${EXHAUSTIVE-} != 1 ]] || step "rustdoc" documentation_comments
}

# Running the README's own command keeps the README from promising another.
readme_tests() {
    local command
    read -ra command < <(grep -o '^cargo test [^#]*' README.md)
    "${command[@]}" "$@"
}

nextest() {
    local unwanted report=target/nextest/default/junit.xml status=0
    # An ignored product test needs another program. Other ignored tests are not for CI.
    unwanted=$(cargo nextest list --workspace --locked --cargo-quiet --run-ignored only --message-format json |
        jq -j '."rust-suites"[] | select(."binary-name" != "product") | .testcases | to_entries[]
            | select(.value.ignored) | " | test(=\(.key))"')

    [[ ${EXHAUSTIVE-} == 1 ]] || unwanted+=$(sed -n 's,^[^#].*, | test(/&/),p' .ci/release-only | tr -d '\n')

    # The README's command runs the guarantees.
    rm -f "$report"
    cargo nextest run --workspace --locked --cargo-quiet --run-ignored all \
        --test-threads "${NEXTEST_TEST_THREADS:-$(($(nproc) + 2))}" \
        --filterset "not (binary(=product) & test(/^guarantees::/) $unwanted)" || status=$?
    [[ -z ${TIMINGS-} ]] || cp "$report" "$TIMINGS/rust.xml"
    return "$status"
}

pool() {
    local status=0
    step "doctests" cargo test --workspace --locked --doc --quiet || status=$?
    step "pool" nextest || status=$?
    return "$status"
}

readme() {
    step "first command" scripts/ci/first-command.sh
    step "guarantees" readme_tests
}

quick_build() {
    scripts/ci/first-command.sh --build
    readme_tests --no-run --quiet
}

case ${1-} in
'') lint; project; pool; readme ;;
static) lint; project ;;
tests) pool; readme ;;
lint | project | pool | readme) "$1" ;;
quick-build) step "quick build" quick_build ;;
--step) "${@:2}" ;;
*) sed -n '4,11p' scripts/check.sh | cut -c3- >&2 && exit 2 ;;
esac
