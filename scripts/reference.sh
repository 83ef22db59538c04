#!/usr/bin/env bash
# Renews the generated tables of docs/reference from a built server, and the guide's HAProxy configuration.
# With --check, it changes nothing, and fails if one is out of date. Needs Python 3.11.
#
# usage: scripts/reference.sh [--check] [BINARY]     (default: target/debug/oncegate)
set -euo pipefail
exec python3 -B "$(dirname "$0")/ci/manual/reference.py" "$@"
