#!/usr/bin/env bash
# Soak benchmark: claims and completes keys at production volume, with kill -9 on the way. Linux only.
#
# usage: scripts/soak.sh [--bin FILE] [--dir DIR] [--scale FACTOR] [large] [many] [expiry]
# --help lists every option. Without --bin or ONCEGATE_BIN, a release build of oncegate is made.
#
# A stall, a lost or changed key, diverged replicas, or a failed restart or shutdown fails the run.
# These targets are only reported: the last tenth has 0.6 of the throughput of the second; a node
# uses at most 1 GiB, restarts within 20 s and catches up under load; and in a full run of `expiry`,
# record count and disk use level off.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
build=(--workspace --bin soak --bin oncegate)
[[ -z ${ONCEGATE_BIN:-} ]] || set -- --bin "$ONCEGATE_BIN" "$@"
for argument in "$@"; do
    case $argument in
    --bin | --bin=* | --help | -h) build=(--workspace --bin soak) ;;
    esac
done

(cd "$root" && cargo build --release "${build[@]}")
target=$(cd "$root" && cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
exec "$target/release/soak" --bin "$target/release/oncegate" "$@"
