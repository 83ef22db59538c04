#!/usr/bin/env bash
# Writes a release archive, its SHA-256, a wheel and an npm package, and prints the archive's path.
# A binary for glibc also gets a .deb and an .rpm, if dpkg-deb and rpmbuild are installed.
#
# usage: scripts/release.sh [--binary FILE] [--target TARGET] [--with TARGET=FILE]... [--out DIR]
#   --binary  a binary for this machine to pack, instead of building one with optimize.sh
#   --target  its target, such as x86_64-unknown-linux-musl [that of rustc]
#   --with    another target's binary, which gets an archive, a wheel and a place in the npm package
#   --out     the output directory [target/dist]
# Environment: FAST=1 compresses little or not at all, for a check.
set -euo pipefail
usage() { sed -n 's/^# \(usage\|  --\)/\1/p' "$0" >&2 && exit 2; }
binary='' out='' target=''
declare -A binaries
while (($#)); do
    case $1 in
    --binary) binary=$(realpath -e "${2:?--binary needs a file}") ;;
    --target) target=${2:?--target needs a target} ;;
    --with)
        [[ ${2-} == ?*=?* ]] || usage
        binaries[${2%%=*}]=$(realpath -e "${2#*=}")
        ;;
    --out) out=$(realpath -m "${2:?--out needs a directory}") ;;
    *) usage ;;
    esac
    shift 2
done
cd "$(dirname "$0")/.."
out=${out:-$(realpath -m "${CARGO_TARGET_DIR:-target}")/dist}
target=${target:-$(rustc --print host-tuple)}
binary=${binary:-$(scripts/optimize.sh "$target")}
binaries[$target]=$binary

version=$("$binary" --version | cut -d ' ' -f 2)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$out"
export HELP=$stage/files
packaging/help.sh "$binary" "$HELP"
scripts/ci/manual.sh "$stage/files/manual" >&2

contents=(LICENSE ./*.md docs sdk/docs deploy)
if [[ -e .git ]]; then
    # Only tracked files: deploy/ may contain generated secrets.
    git ls-files -z -- "${contents[@]}" | xargs -0 cp --parents -t "$stage/files"
    : "${SOURCE_DATE_EPOCH:=$(git log -1 --format=%ct)}"
else
    tar -c --exclude=secrets --exclude=.env --exclude='*.key' "${contents[@]}" | tar -xC "$stage/files"
fi

export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(date +%s)}
level=6
[[ ${FAST-} != 1 ]] || level=1

linux_package() { # FORMAT TOOL TARGET
    [[ $3 =~ ^(x86_64|aarch64)-unknown-linux-gnu$ ]] || return 0
    if command -v "$2" >/dev/null; then
        packaging/linux.sh "$1" "$out" "${binaries[$3]}" "$3" "$version"
    else
        echo "warning: no .$1 was built, because $2 is not installed"
    fi
}

archives=()
for each in "${!binaries[@]}"; do
    name=oncegate-$version-$each
    cp -r "$stage/files" "$stage/$name"
    install "${binaries[$each]}" "$stage/$name/oncegate"
    export NOTICES=$stage/$name/THIRD-PARTY-NOTICES
    packaging/notices.py "$each" >"$NOTICES"
    # Fixed order, owners and times give the same archive for the same contents.
    tar -cC "$stage" --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX \
        --mtime="@$SOURCE_DATE_EPOCH" "$name" | gzip -n "-$level" >"$out/$name.tar.gz"
    (cd "$out" && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")
    packaging/wheel.sh "$out" "${binaries[$each]}" "$each" "$version" >&2
    linux_package deb dpkg-deb "$each" >&2
    linux_package rpm rpmbuild "$each" >&2
    archives+=("$out/$name.tar.gz")
done
packaging/npm.sh "$out" "${archives[@]}" >&2
echo "$out/oncegate-$version-$target.tar.gz"
