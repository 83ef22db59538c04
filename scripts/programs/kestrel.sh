#!/usr/bin/env bash
# Installs .NET, and builds the application for Kestrel as ONCEGATE_TOOLS/kestrel/app/App.dll.
#
# usage: scripts/programs/kestrel.sh
set -euo pipefail
exec "$(dirname "$0")/aspnet.sh" servers/apps/kestrel
