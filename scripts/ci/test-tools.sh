#!/usr/bin/env bash
# Installs the PyPI and npm packages that the tests in tests/apps need.
#
# usage: scripts/ci/test-tools.sh [NAME...]     (default: all of tests/apps)
# Environment: ONCEGATE_TOOLS is the installation directory [.oncegate/tools].
set -euo pipefail
cd "$(dirname "$0")/../.."
tools=${ONCEGATE_TOOLS:-$PWD/.oncegate/tools}

(($#)) || set -- tests/apps/*/
for name in "$@"; do
    name=$(basename "$name")
    app=tests/apps/$name target=$tools/$name
    wanted=$(find "$app" -maxdepth 1 \( -name requirements.txt -o -name package-lock.json \) -exec cksum {} + | sort)
    [[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || continue
    echo "installing $name"
    mkdir -p "$target"
    if [[ -f $app/requirements.txt ]]; then
        python3 -m venv "$target"
        "$target/bin/pip" install --quiet --disable-pip-version-check --requirement "$app/requirements.txt"
    fi
    if [[ -f $app/package.json ]]; then
        cp "$app/package.json" "$app/package-lock.json" "$target"
        [[ ! -f $app/.npmrc ]] || cp "$app/.npmrc" "$target"
        (cd "$target" && npm ci --loglevel error --no-audit --no-fund)
    fi
    echo "$wanted" >"$target/installed"
done
