#!/usr/bin/env bash
# Writes the shell completions to DIR/completions, and the manual pages to DIR/man/man1.
#
# usage: packaging/help.sh BINARY DIR     (a binary that runs on this machine)
set -euo pipefail
(($# == 2)) || { sed -n 's/^# usage/usage/p' "$0" >&2 && exit 2; }

mkdir -p "$2/completions"
for shell in bash zsh fish; do
    "$1" completions "$shell" >"$2/completions/oncegate.$shell"
done
"$1" man-pages "$2/man/man1"
