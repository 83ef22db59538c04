#!/usr/bin/env bash
# The former name of `bench/run.sh basics`.
#
# usage: scripts/bench.sh [OPTION...]     (measures ONCEGATE_BIN, or a release build)
set -euo pipefail
root=$(dirname "$0")/..
if [[ -z ${ONCEGATE_BIN-} && $* != *--help* ]]; then
    cargo build --release --locked --manifest-path "$root/Cargo.toml"
    export ONCEGATE_BIN=${CARGO_TARGET_DIR:-$root/target}/release/oncegate
fi
exec "$root/bench/run.sh" basics --shards 16 "$@"
