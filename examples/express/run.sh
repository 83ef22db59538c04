#!/usr/bin/env bash
# Builds the example in .oncegate/express, and runs its demonstration.
#
# usage: examples/express/run.sh [BINARY] [--database URL]     (default: oncegate on the PATH)
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
build=$here/../../.oncegate/express
mkdir -p "$build/client"
(
    cd "$build"
    cp "$here"/*.ts "$here/package.json" .
    cp -R "$here"/../../sdk/typescript/{src,package.json,tsconfig.json} client
    npm install --loglevel error --no-audit --no-fund
    # The client comes from this checkout. Your application would install it with npm.
    node_modules/.bin/tsc --project client --outDir node_modules/oncegate/dist
    cp client/package.json node_modules/oncegate
    npm run --silent build
    [[ -x python/bin/pip ]] || python3 -m venv python
    python/bin/pip install --quiet --disable-pip-version-check httpx
)
PYTHONPATH=$here/../payments exec "$build/python/bin/python" "$here/express_demo.py" --app "$build/app.js" "$@"
