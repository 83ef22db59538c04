#!/usr/bin/env bash
# Installs the Python hosts that CI does not need. uWSGI is compiled for the tests' interpreter.
#
# usage: scripts/hosts/python.sh     (scripts/hosts.sh calls it)
set -euo pipefail
packages=(dnspython==2.9.2 eventlet==0.41.4 mangum==0.22.0 sqlmodel==0.0.70 uWSGI==2.0.31 waitress==3.1.0)
target=$ONCEGATE_TOOLS/python-hosts

[[ ! -f $target/installed || $(<"$target/installed") != "${packages[*]}" ]] || exit 0
rm -rf "$target"
"$ONCEGATE_TOOLS/sdk/bin/pip" install --quiet --disable-pip-version-check --no-deps \
    --target "$target" "${packages[@]}"
echo "${packages[*]}" >"$target/installed"
