#!/usr/bin/env bash
# Tests the gateway against real proxies, servers and frameworks that are too costly for CI. It
# needs what .ci/install brings, and micromamba. Each module of tests/programs installs its other
# programs through scripts/programs/NAME.sh, so a selection with -k installs only what it uses.
#
# usage: scripts/programs.sh [BINARY [PYTEST_ARGUMENT...]]     (default: target/debug/oncegate)
# Environment: ONCEGATE_TOOLS is the installation directory [.oncegate/tools].
#              ONCEGATE_PREVIOUS is the previous release's binary, for the tests of an upgrade.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
ONCEGATE_BINARY=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/oncegate}")
ONCEGATE_TOOLS=$(realpath -m "${ONCEGATE_TOOLS:-$root/.oncegate/tools}")
export ONCEGATE_BINARY ONCEGATE_TOOLS PATH=$ONCEGATE_TOOLS/bin:$PATH:/usr/sbin
"$root/scripts/ci/test-tools.sh" sdk

cd "$root/tests/programs"
exec "$ONCEGATE_TOOLS/sdk/bin/pytest" -p no:cacheprovider "${@:2}"
