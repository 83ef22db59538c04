#!/usr/bin/env bash
# Restarts and breaks real API servers behind oncegate and nginx, and prints a Markdown table.
# It needs nginx, Node.js and Debian's PostgreSQL. docs/benchmarks.md describes the method.
#
# usage: scripts/incidents.sh BINARY [--previous BINARY] [--events NAME...] [OPTION...]     (see --help)
# Environment: ONCEGATE_TOOLS holds the Python and npm packages [.oncegate/tools].
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
export ONCEGATE_TOOLS=${ONCEGATE_TOOLS:-$root/.oncegate/tools}
"$root/scripts/test-tools.sh" sdk django >&2

# `npm ci` also builds the TypeScript client.
client=$ONCEGATE_TOOLS/incidents/oncegate
sources=("$root"/sdk/typescript/{src,*.json})
wanted=$(find "${sources[@]}" -type f -exec cksum {} + | sort)
if [[ ! -f $client/installed || $(<"$client/installed") != "$wanted" ]]; then
    rm -rf "$client" && mkdir -p "$client" && cp -r "${sources[@]}" "$client"
    (cd "$client" && npm ci --loglevel error --no-audit --no-fund) >&2
    echo "$wanted" >"$client/installed"
fi

# gunicorn is among Django's packages.
django=("$ONCEGATE_TOOLS"/django/lib/*/site-packages)
export PYTHONPATH=$root/bench:$root/sdk/python/src:$root/sdk/tests:${django[0]}
export NODE_PATH=${client%/*}:$client/node_modules PATH=$PATH:/usr/sbin
exec "$ONCEGATE_TOOLS/sdk/bin/python" -m incidents "$@"
