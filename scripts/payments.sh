#!/usr/bin/env bash
# Measures a payment with oncegate's required journal, as three steps and as one transaction, and
# with Restate. It prints Markdown tables of latency, throughput and CPU time.
# It needs Node.js 22 or later and Debian's PostgreSQL. bench/payments/README.md describes the method.
#
# usage: scripts/payments.sh BINARY [--nodes 1] [OPTION...]     (see --help)
#        scripts/payments.sh --check     (only checks the JavaScript's types; Node.js 20 is enough)
# Environment: ONCEGATE_TOOLS holds the npm packages [.oncegate/tools]. TMPDIR chooses the disk.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
export ONCEGATE_TOOLS=${ONCEGATE_TOOLS:-$root/.oncegate/tools} DO_NOT_TRACK=1 SCARF_ANALYTICS=false
"$root/scripts/test-tools.sh" payments >&2
modules=$ONCEGATE_TOOLS/payments/node_modules

# Inside a copy of the TypeScript client, the programs import it by its name.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -r "$root"/sdk/typescript/{src,package.json,tsconfig.json} "$root"/bench/payments/*.mjs "$work"
ln -s "$modules" "$work"
"$modules/.bin/tsc" --project "$work" --noCheck
if [[ ${1:-} == --check ]]; then
    cd "$work"
    "$modules/.bin/tsc" --noEmit --checkJs --strict --skipLibCheck --module nodenext ./*.mjs
    exit
fi

if (($(node -p 'parseInt(process.versions.node)') < 22)); then
    echo "Restate's SDK needs Node.js 22 or later" >&2
    exit 1
fi
server=$modules/@restatedev/restate-server-linux-$(node -p process.arch)/bin/restate-server
[[ -f $server ]] ||
    (cd "$modules/.." && npm ci --include optional --loglevel error --no-audit --no-fund) >&2
PYTHONPATH=$root/bench python3 -m payments --programs "$work" --restate "$server" "$@"
