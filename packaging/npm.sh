#!/usr/bin/env bash
# Builds the npm package of oncegate-server from release archives. Of two Linux archives for one
# architecture it takes the static one, which runs on every distribution.
#
# usage: packaging/npm.sh OUTDIR ARCHIVE...
# Environment: FAST=1 compresses less.
set -euo pipefail
(($# >= 2)) || { echo "usage: $0 OUTDIR ARCHIVE..." >&2 && exit 2; }
out=$(realpath -m "$1") root=$(realpath "$(dirname "$0")/..")
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
declare -A npm_cpu=([x86_64]=x64 [aarch64]=arm64) fields=() packed=()

cp "$root"/{LICENSE,packaging/README.md} "$root"/packaging/npm/* "$stage"
for archive in "${@:2}"; do
    name=$(basename "$archive" .tar.gz)
    [[ $name =~ ^oncegate-(.+)-([^-]+)-(unknown-linux|apple)-([a-z]+)$ ]] ||
        { echo "$archive is not named like an archive of scripts/release.sh" >&2 && exit 1; }
    version=${BASH_REMATCH[1]} machine=${BASH_REMATCH[2]} kind=${BASH_REMATCH[4]}
    # The launcher finds its directory with uname.
    os=linux platform=Linux-$machine
    [[ $kind != darwin ]] || os=darwin platform=Darwin-${machine/aarch64/arm64}
    [[ ${packed[$platform]-} != musl ]] || continue
    packed[$platform]=$kind
    fields+=(["os[]=$os"]=1 ["cpu[]=${npm_cpu[$machine]:-$machine}"]=1)
    mkdir -p "$stage/bin/$platform"
    tar -xzf "$archive" -C "$stage/bin/$platform" --strip-components 1 "$name"/{oncegate,THIRD-PARTY-NOTICES}
done
[[ ${packed[*]} =~ musl|darwin ]] || fields+=(["libc[]=glibc"]=1)
env -C "$stage" npm pkg set "version=$version" "${!fields[@]}"
mkdir -p "$out"

# This is the layout of `npm pack`, whose compression cannot be lowered.
level=9
[[ ${FAST-} != 1 ]] || level=1
chmod +x "$stage/launcher.sh"
find "$stage" -type f -printf '%P\n' | LC_ALL=C sort |
    tar -cC "$stage" --format=ustar --transform 's,^,package/,' --owner=0 --group=0 --numeric-owner \
        --mode=u=rwX,go=rX --mtime="@${SOURCE_DATE_EPOCH:-$(date +%s)}" --files-from - |
    gzip -n "-$level" >"$out/oncegate-server-$version.tgz"
echo "oncegate-server-$version.tgz"
