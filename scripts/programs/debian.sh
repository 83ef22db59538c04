#!/usr/bin/env bash
# Checks that Debian's packages are installed, and otherwise prints the command that installs them.
#
# usage: scripts/programs/debian.sh PACKAGE...
set -euo pipefail
missing=()
for package in "$@"; do
    status=$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null) || true
    [[ $status == installed ]] || missing+=("$package")
done
if ((${#missing[@]})); then
    echo "run: apt-get install --no-install-recommends ${missing[*]}" >&2
    exit 1
fi
