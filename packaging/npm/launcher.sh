#!/bin/sh
platform=$(uname -s)-$(uname -m)
binary=$(dirname "$(readlink -f "$0")")/bin/$platform/oncegate
[ -f "$binary" ] || { echo "this oncegate-server package has no binary for $platform" >&2 && exit 1; }
# The server replaces this process, so it receives signals directly.
exec "$binary" "$@"
