#!/usr/bin/env bash
# The former name of `bench/run.sh overhead`.
#
# usage: scripts/overhead.sh BASELINE BINARY [RUNS [SECONDS]]     (also reads VARIANTS and BACKUP_DIR)
set -euo pipefail
read -ra variants <<<"${VARIANTS:-baseline default encrypted backup}"
exec "$(dirname "$0")/../bench/run.sh" overhead \
    --baseline "${1:?a baseline binary is required}" --binary "${2:?a binary is required}" \
    --runs "${3:-6}" --seconds "${4:-5}" --variants "${variants[@]}" ${BACKUP_DIR:+--backup-dir "$BACKUP_DIR"}
