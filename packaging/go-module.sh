#!/usr/bin/env bash
# Gives the Go client and its adapters their public module paths, which `go get` requires, and makes
# the adapters require this release of the client. Programs that replace the module `oncegate` with a
# checkout keep working; those that use an adapter must import the public paths.
#
# usage: packaging/go-module.sh HOST/OWNER/REPOSITORY
set -euo pipefail
[[ $# == 1 && $1 =~ ^[a-z0-9.-]+(/[A-Za-z0-9._-]+)+$ ]] || { echo "usage: $0 HOST/OWNER/REPOSITORY" >&2 && exit 2; }
cd "$(dirname "$0")/../sdk/go"
old=$(go list -m)
new=$1/sdk/go
version=v$(sed -n '/^version = "/{s/.*"\(.*\)"/\1/p;q}' ../../Cargo.toml)

depend() { # DIRECTORY MODULE_SUFFIX PATH
    go mod edit -droprequire "$old$2" -dropreplace "$old$2" \
        -require "$new$2@$version" -replace "$new$2=$3" "$1/go.mod"
}

for directory in "" once*; do
    suffix=${directory:+/$directory}
    go mod edit -module "$new$suffix" ".$suffix/go.mod"
    [[ -z $directory ]] || depend "$directory" "" ../
    depend ../tests/go "$suffix" "../../go$suffix"
    # Only imports stand alone on their line.
    find . ../tests/go -name '*.go' -exec sed -i "s|^\t\"$old$suffix\"$|\t\"$new$suffix\"|" {} +
done
gofmt -w . ../tests/go
