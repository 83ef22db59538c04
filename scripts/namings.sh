#!/usr/bin/env bash
# The former name of `bench/run.sh namings`.
#
# usage: scripts/namings.sh BINARY [RUNS [SECONDS]]
set -euo pipefail
exec "$(dirname "$0")/../bench/run.sh" namings \
    --binary "${1:?a binary is required}" --runs "${2:-6}" --seconds "${3:-4}"
