#!/usr/bin/env bash
# Tests the clients inside real servers, serverless adapters and timeout layers. CI runs one case of
# sdk/tests/test_hosted_*.py for each class of fault, and this script runs them all. It needs what
# scripts/sdk.sh needs, a C compiler, and micromamba for JDK 21.
#
# After the build, `scripts/hosts/LANGUAGE.sh BUILD_DIRECTORY` adds the packages and applications
# that CI does not need.
#
# usage: scripts/hosts.sh [BINARY [PYTEST_ARGUMENT...]]     (default: target/debug/oncegate)
# Environment: ONCEGATE_TOOLS, LANGUAGES and SDK_BUILD, as for scripts/sdk.sh.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
export ONCEGATE_TOOLS=${ONCEGATE_TOOLS:-$root/.oncegate/tools}
export LANGUAGES=${LANGUAGES:-python typescript rust go java}
if [[ -z ${SDK_BUILD:-} ]]; then
    SDK_BUILD=$(mktemp -d)
    trap 'rm -rf "$SDK_BUILD"' EXIT
    "$root/scripts/ci/sdk-build.sh" "$SDK_BUILD"
fi
SDK_BUILD=$(realpath -e "$SDK_BUILD")
export SDK_BUILD

for language in $LANGUAGES; do
    install=$root/scripts/hosts/$language.sh
    if [[ -f $install ]]; then "$install" "$SDK_BUILD"; fi
done
ON_DEMAND=1 "$root/scripts/sdk.sh" "${1:-}" --override-ini 'python_files=test_hosted_*.py' "${@:2}"
