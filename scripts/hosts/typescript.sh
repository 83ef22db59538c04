#!/usr/bin/env bash
# Adds Bun, Deno, Hono, Koa and an earlier Express and serverless-http to the application.
#
# usage: scripts/hosts/typescript.sh BUILD_DIRECTORY     (scripts/hosts.sh calls this)
set -euo pipefail
app=${1:?usage: $0 BUILD_DIRECTORY}/app
packages=$(dirname "$0")/typescript
target=${ONCEGATE_TOOLS:?}/more-node-hosts

if ! cmp -s "$packages/package-lock.json" "$target/installed"; then
    mkdir -p "$target"
    cp "$packages"/{package.json,package-lock.json,.npmrc} "$target"
    (cd "$target" && npm ci --loglevel error --no-audit --no-fund)
    cp "$packages/package-lock.json" "$target/installed"
fi
ln -sft "$app/node_modules" "$target"/node_modules/{@hono,express4,hono,koa,serverless-http3}
ln -sft "$app" "$target"/node_modules/.bin/{bun,deno}
