#!/usr/bin/env bash
# The former name of `bench/run.sh regions`.
#
# usage: scripts/regions.sh --binary BINARY [OPTION...]
set -euo pipefail
exec "$(dirname "$0")/../bench/run.sh" regions "$@"
