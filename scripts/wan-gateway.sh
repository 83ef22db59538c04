#!/usr/bin/env bash
# The former name of `bench/run.sh homes --parts kinds`.
#
# usage: scripts/wan-gateway.sh [--delay TIME] [--seconds N]     (measures ONCEGATE_BIN, or a release build)
set -euo pipefail
exec "$(dirname "$0")/wan.sh" --parts kinds "$@"
