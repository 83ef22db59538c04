#!/usr/bin/env bash
# Tests the examples of the README and docs/ against a built server. CONTRIBUTING.md explains how
# to write one. Needs curl, jq, ip, HAProxy, Prometheus, and permission to create user namespaces.
#
# usage: scripts/ci/test-manual.sh [BINARY [PYTEST_ARGUMENT...]]     (default: target/debug/oncegate)
# Environment: ONCEGATE_TOOLS holds the test tools [.oncegate/tools].
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
binary=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/oncegate}")
tools=${ONCEGATE_TOOLS:-$root/.oncegate/tools}/sdk
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$root/scripts/ci/test-tools.sh" sdk
ln -s "$binary" "$work/oncegate"

# The examples get neither the caller's environment nor a route to another host. They found
# clusters in temporary directories, which may be on a container's own layer.
env -i PATH="$work:$tools/bin:$PATH:/usr/sbin" HOME="$work" LANG=C.UTF-8 DEPLOY="$root/deploy" \
    PYTHONPATH="$root/sdk/python/src" PYTHONDONTWRITEBYTECODE=1 PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 \
    ONCEGATE_EPHEMERAL=true unshare --map-root-user --net \
    pytest --quiet --tb=short -p no:cacheprovider --basetemp "$work/data" "$root/tests/manual" "${@:2}"
