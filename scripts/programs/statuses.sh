#!/usr/bin/env bash
# Builds the applications of tests/programs/statuses in ONCEGATE_TOOLS/statuses.
#
# usage: scripts/programs/statuses.sh
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
"$root/scripts/ci/test-tools.sh" django fastapi
cd "$root/tests/programs/statuses"
target=$ONCEGATE_TOOLS/statuses
wrapper=$root/sdk/typescript/src/fetch.ts
mkdir -p "$target"
cp -r . "$target"

wanted=$(cksum package-lock.json ./*.go next/*.mjs next/app/*/* - <"$wrapper")
[[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || exit 0
cd "$target"
for name in capture timeout; do
    CGO_ENABLED=0 "$ONCEGATE_TOOLS/go-1.26/bin/go" build -o "$name" "$name.go"
done
npm ci --ignore-scripts --loglevel error --no-audit --no-fund
cp "$wrapper" fetch.mts
node_modules/.bin/tsc --noCheck --target es2022 --module nodenext fetch.mts
NEXT_TELEMETRY_DISABLED=1 node_modules/.bin/next build next
echo "$wanted" >installed
