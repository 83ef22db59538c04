#!/usr/bin/env bash
# Builds the application for Go's net/http as ONCEGATE_TOOLS/nethttp/app, with the Go of .ci/install.
#
# usage: scripts/programs/nethttp.sh
set -euo pipefail
cd "$(dirname "$0")/../../tests/programs/servers/apps"
CGO_ENABLED=0 "$ONCEGATE_TOOLS/go-1.26/bin/go" build -o "$ONCEGATE_TOOLS/nethttp/app" nethttp.go
