#!/usr/bin/env bash
# Installs the clients of tests/programs/retrying and their packages in ONCEGATE_TOOLS/retrying.
#
# usage: scripts/programs/retrying.sh
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
cd "$root/tests/programs/retrying"
target=$ONCEGATE_TOOLS/retrying
wrapper=$root/sdk/typescript/src/fetch.ts
mkdir -p "$target"
cp clients.py clients.mjs package.json package-lock.json "$target"

wanted=$(cksum requirements.txt package-lock.json go.sum main.go - <"$wrapper")
[[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || exit 0
python3 -m venv "$target"
"$target/bin/pip" install --quiet --disable-pip-version-check --requirement requirements.txt
CGO_ENABLED=0 "$ONCEGATE_TOOLS/go-1.26/bin/go" build -buildvcs=false -o "$target/retryablehttp" .

cd "$target"
npm ci --ignore-scripts --loglevel error --no-audit --no-fund
cp "$wrapper" fetch.mts
node_modules/.bin/tsc --noCheck --target es2022 --module nodenext fetch.mts
echo "$wanted" >installed
