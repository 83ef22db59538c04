#!/usr/bin/env bash
# The same as `bench/run.sh regions`, which measures what clients see when links and regions fail.
#
# usage: scripts/regions.sh --binary BINARY [--previous BINARY] [--events NAME...] [OPTION...]     (see --help)
set -euo pipefail
exec "$(dirname "$0")/../bench/run.sh" regions "$@"
