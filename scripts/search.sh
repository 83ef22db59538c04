#!/usr/bin/env bash
# The former name of `bench/run.sh search`.
#
# usage: scripts/search.sh BINARY [RECORDS]     (also reads FILL_TESTS)
set -euo pipefail
exec "$(dirname "$0")/../bench/run.sh" search \
    --binary "${1:?a binary is required}" ${2:+--records "$2"} ${FILL_TESTS:+--tests "$FILL_TESTS"}
