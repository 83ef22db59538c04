#!/usr/bin/env bash
# Builds the wheel of oncegate-server around a binary. One that does not run on this machine, or
# that is static, needs its target and version.
#
# usage: packaging/wheel.sh OUTDIR BINARY [TARGET VERSION]
# Environment: FAST=1 compresses less. NOTICES names the output of notices.py, if you have it.
set -euo pipefail
(($# == 2 || $# == 4)) || { echo "usage: $0 OUTDIR BINARY [TARGET VERSION]" >&2 && exit 2; }
out=$(realpath -m "$1") binary=$(realpath -e "$2")
target=${3:-$(uname -m)-unknown-linux-gnu} version=${4:-$("$binary" --version | cut -d ' ' -f 2)}
machine=${target%%-*}
case $target in
*-linux-gnu) tag=linux_$machine ;;
# A static binary also serves the systems whose glibc is too old for the other wheel.
*-linux-musl) tag=manylinux2014_$machine.musllinux_1_1_$machine ;;
*-apple-darwin) tag=macosx_13_0_${machine/aarch64/arm64} ;;
*) echo "$target is not a target for Linux or macOS" >&2 && exit 2 ;;
esac
cd "$(dirname "$0")/.."
scripts/ci/test-tools.sh packaging
PATH=${ONCEGATE_TOOLS:-$PWD/.oncegate/tools}/packaging/bin:$PATH
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

cp LICENSE packaging/README.md packaging/wheel/*.* "$stage"
install "$binary" "$stage/oncegate"
if [[ -n ${NOTICES-} ]]; then cat "$NOTICES"; else packaging/notices.py "$target"; fi >"$stage/THIRD-PARTY-NOTICES"
ONCEGATE_VERSION=$version ONCEGATE_PLATFORM=$tag python -m build --quiet --no-isolation --wheel "$stage"
if [[ $tag == linux_* ]]; then
    [[ ${FAST-} != 1 ]] || export AUDITWHEEL_ZIP_COMPRESSION_LEVEL=0
    # auditwheel chooses the manylinux tag from the glibc symbols that the binary uses.
    auditwheel repair --wheel-dir "$out" "$stage"/dist/*.whl
else
    install -D -m 644 -t "$out" "$stage"/dist/*.whl
fi
