#!/usr/bin/env bash
# The former name of `bench/run.sh incidents`.
#
# usage: scripts/incidents.sh BINARY [OPTION...]
set -euo pipefail
[[ ${1-} == -* ]] || set -- --binary "$@"
exec "$(dirname "$0")/../bench/run.sh" incidents "$@"
