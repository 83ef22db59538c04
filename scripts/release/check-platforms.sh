#!/usr/bin/env bash
# Checks other platforms from one Linux machine, with unoptimized builds. For a Linux target it runs
# the quickstart, under qemu if the architecture differs. For macOS it only type-checks, because
# linking needs Apple's frameworks.
#
# usage: scripts/release/check-platforms.sh [TARGET...]     (default: every released target)
# Needs `pip install ziglang cargo-zigbuild`, Debian's qemu-user, and what test-manual.sh needs.
# A glibc target of another architecture also needs a package such as libc6-arm64-cross.
# Environment: BUILD_STD=1 builds the standard library from rust-src instead of asking rustup for it.
set -euo pipefail
[[ ${1-} != -* ]] || { echo "usage: $0 [TARGET...]" >&2 && exit 2; }
cd "$(dirname "$0")/../.."
(($#)) || set -- {aarch64,x86_64}-{unknown-linux-{musl,gnu},apple-darwin}
directory=$(realpath -m "${CARGO_TARGET_DIR:-target}/platforms")
# The version in RHEL 8.
glibc=2.28

cross() ( # COMMAND TARGET
    local triple=${2%."$glibc"} options=(--locked --bin oncegate --target-dir "$directory" --profile cross)
    for setting in 'inherits="release"' opt-level=0 package.fjall.opt-level=0 strip=true; do
        options+=(--config "profile.cross.$setting")
    done
    if [[ -z ${BUILD_STD-} ]]; then
        rustup target add "$triple"
    else
        export RUSTC_BOOTSTRAP=1
        [[ $triple == "$(rustc --print host-tuple)" ]] || options+=(-Zbuild-std)
        [[ $triple != *-musl ]] || export RUSTFLAGS=-Clink-self-contained=no
    fi
    cargo-zigbuild "$1" --target "$2" "${options[@]}"
)

quickstart() { # TARGET
    local binary=$directory/$1/cross/oncegate machine=${1%%-*}
    if [[ $machine != "$(uname -m)" ]]; then
        printf '#!/bin/bash\nexec qemu-%s -L /usr/%s-linux-gnu %q "$@"\n' "$machine" "$machine" "$binary" \
            >"$binary.sh"
        binary+=.sh
        chmod +x "$binary"
    fi
    scripts/ci/test-manual.sh "$binary" -k 'test_sessions and tutorial'
}

for target; do
    case $target in
    *-apple-darwin) cross check "$target" ;;
    *-linux-gnu) cross zigbuild "$target.$glibc" ;;
    *-linux-musl) cross zigbuild "$target" ;;
    *) echo "$target is not a target for Linux or macOS" >&2 && exit 2 ;;
    esac
    [[ $target != *-linux-* ]] || quickstart "$target"
    echo "ok: $target"
done
