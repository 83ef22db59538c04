#!/usr/bin/env bash
# Gives the Go client and its adapters their public module paths, which `go get` requires, and makes
# the adapters require this release of the client. The release workflow commits the result only to the
# modules' tags. Branches must keep the path `oncegate` for the programs that replace that module with a
# checkout, because a module finds its internal packages only under the path that it declares.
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
done
# The tests import internal packages, so their module must lie below the client.
go mod edit -module "$new/driver" ../tests/go/go.mod
# Only imports stand alone on their line.
find . ../tests/go -name '*.go' -exec sed -Ei "s#^(\t|\t\. |import )\"$old((/[a-z]+)*)\"\$#\1\"$new\2\"#" {} +
gofmt -w . ../tests/go
