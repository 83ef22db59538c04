#!/usr/bin/env bash
# Measures how soon examples/payments recovers from a killed handler and a killed gateway, and what
# its journal costs. It needs Debian's PostgreSQL, and fails if a target is missed.
#
# usage: scripts/resume.sh [BINARY]     (default: ONCEGATE_BIN, or a release build)
# Environment: ONCEGATE_TOOLS holds the Python packages [.oncegate/tools].
set -euo pipefail
binary=${1:-${ONCEGATE_BIN:-}}
[[ -z $binary ]] || binary=$(realpath -e "$binary")
cd "$(dirname "$0")/.."
[[ -n $binary ]] || cargo build --release --locked
scripts/test-tools.sh sdk
PYTHONPATH=$PWD/sdk/python/src:$PWD/sdk/tests "${ONCEGATE_TOOLS:-.oncegate/tools}/sdk/bin/python" \
    examples/payments/benchmark.py "${binary:-${CARGO_TARGET_DIR:-target}/release/oncegate}"
