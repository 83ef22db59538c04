#!/usr/bin/env bash
# The former name of `bench/run.sh cost`.
#
# usage: scripts/resume.sh [BINARY]     (default: ONCEGATE_BIN, or a release build)
set -euo pipefail
root=$(dirname "$0")/..
if [[ -z ${1:-${ONCEGATE_BIN-}} ]]; then
    cargo build --release --locked --manifest-path "$root/Cargo.toml"
    export ONCEGATE_BIN=${CARGO_TARGET_DIR:-$root/target}/release/oncegate
fi
exec "$root/bench/run.sh" cost --binary "${1:-$ONCEGATE_BIN}" "${@:2}"
