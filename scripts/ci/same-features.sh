#!/usr/bin/env bash
# Checks that the documented commands resolve the same features as `cargo test --workspace`, so that
# they share one build, and that a default build has no test features. It compiles nothing.
#
# usage: scripts/ci/same-features.sh
set -euo pipefail
cd "$(dirname "$0")/../.."

# Prints one line for each crate that the arguments select, with its features.
resolved() {
    cargo tree --quiet --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u
}

workspace=$(resolved --workspace)
status=0

# Compares a command with the workspace's tests. The first argument says where to add a feature.
same() {
    local different
    different=$(comm -23 <(resolved "${@:2}") <(echo "$workspace"))
    [[ -n $different ]] || return 0

    echo "cargo ${*:2} resolves other features than the workspace's tests; add them to $1:"
    while read -r name version features; do
        echo "  $name $version has: $features"
        grep "^$name $version " <<<"$workspace" | sed 's/^/    in the workspace: /'
    done <<<"$different"
    status=1
}

same "tests/features/Cargo.toml" --package oncegate-cluster
same "the feature \`testing\` in Cargo.toml" --package oncegate
same "the feature \`testing\` in Cargo.toml" --package oncegate --features testing --edges no-dev

if resolved --package oncegate --edges no-dev | grep -E '[ ,](testing|test-util)(,|$)'; then
    echo "a default build has the test features above"
    status=1
fi
exit "$status"
