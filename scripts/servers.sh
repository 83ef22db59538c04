#!/usr/bin/env bash
# Puts the gateway and nginx side by side in front of real servers, sends the same traffic through
# both, and prints a table of the executions at each server. docs/reference/servers.md has the
# method. It needs what programs.sh needs, and Debian's apache2-bin, libapache2-mod-php8.2, puma and
# ruby-rack. To select servers or traffic, pass an expression such as -k 'puma and restart'.
#
# usage: scripts/servers.sh [BINARY [PYTEST_ARGUMENT...]]     (default: target/debug/oncegate)
set -euo pipefail
exec "$(dirname "$0")/programs.sh" "${1-}" servers "${@:2}"
