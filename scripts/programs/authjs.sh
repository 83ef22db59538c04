#!/usr/bin/env bash
# Installs tests/programs/authjs and its packages in ONCEGATE_TOOLS/authjs.
#
# usage: scripts/programs/authjs.sh
set -euo pipefail
cd "$(dirname "$0")/../../tests/programs/authjs"
target=$ONCEGATE_TOOLS/authjs
mkdir -p "$target"
cp server.mjs package.json package-lock.json "$target"
cd "$target"
cmp --silent package-lock.json installed || npm ci --ignore-scripts --loglevel error --no-audit
cp package-lock.json installed
