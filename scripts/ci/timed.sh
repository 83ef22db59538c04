#!/usr/bin/env bash
# Runs a step of the checks under a heading, and prints its time.
#
# usage: scripts/ci/timed.sh NAME COMMAND...
# Environment: TIMINGS names a directory in which the time is also recorded, for slowest.py.
set -euo pipefail

printf '\n== %s\n' "$1"
status=0 result=''
"${@:2}" || { status=$? result=', FAILED'; }

printf -- '-- %s: %d s%s\n' "$1" "$SECONDS" "$result"
[[ -z ${TIMINGS-} ]] || printf '%d\t%s\n' "$SECONDS" "$1" >>"$TIMINGS/steps.tsv"
exit "$status"
