#!/usr/bin/env bash
# Makes the tuned build, with profile-guided and link-time optimization, and prints its path.
# It builds twice: the first binary serves a load on loopback and records the profile.
#
# usage: scripts/optimize.sh [TARGET]
#   TARGET  another target that runs on this machine, such as x86_64-unknown-linux-musl
# Environment: LLVM_PROFDATA names the llvm-profdata of rustc's LLVM version. The default is the one
# that `rustup component add llvm-tools` installs. LTO is fat, thin or off [fat].
set -euo pipefail
[[ $# -le 1 && ${1-} != -* ]] || { echo "usage: $0 [TARGET]" >&2 && exit 2; }
cd "$(dirname "$0")/.."
host=$(rustc --print host-tuple)
triple=${1:-$host}
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
command -v "$profdata" >/dev/null ||
    { echo "llvm-profdata not found: run 'rustup component add llvm-tools' or set LLVM_PROFDATA" >&2 && exit 1; }
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/optimized")
[[ $triple == "$host" ]] || target+=-$triple
binary=$target/dist/oncegate profile=$target/oncegate.profdata
mkdir -p "$target/dist"

work=$(mktemp -d) upstream=''
stop_servers() {
    [[ ! -d $work/cluster ]] || scripts/cluster-down.sh --dir "$work/cluster"
    [[ -z $upstream ]] || kill "$upstream"
    rm -rf "$work/cluster"
    upstream=''
}
trap 'stop_servers; rm -rf "$work"' EXIT

# With --target, the flags do not apply to build scripts. Link-time optimization is a flag of the
# last step, because a Cargo profile that differs between the builds would rename their functions.
build() { # LTO RUSTC_FLAG...
    local IFS=$'\x1f'
    CARGO_ENCODED_RUSTFLAGS="${*:2}" cargo rustc --profile dist --locked --package oncegate --bin oncegate \
        --target "$triple" --target-dir "$target" -- "-Clto=$1"
    install "$target/$triple/dist/oncegate" "$binary"
}

# Only the nodes' profiles are kept, not the load generator's.
bench() { LLVM_PROFILE_FILE=/dev/null "$binary" bench "$@"; }

# The compiler optimizes code that the training has not run for size, and not for speed.
train() { # plain|encrypted
    mkdir "$work/cluster"
    [[ $1 == plain ]] || (umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >"$work/cluster/encryption.key")

    local port=$((20000 + RANDOM % 10000)) load=(--connections 64 --seconds 6 --warm-up 0)
    local api=127.0.0.1:$((port + 101)),127.0.0.1:$((port + 102)),127.0.0.1:$((port + 103))
    LLVM_PROFILE_FILE=/dev/null "$binary" bench upstream --listen "127.0.0.1:$port" &
    upstream=$!
    LLVM_PROFILE_FILE=$work/%p.profraw ONCEGATE_BIN=$binary scripts/cluster-up.sh --dir "$work/cluster" \
        --port "$port" --shards 3 --upstream "http://127.0.0.1:$port"
    load+=(--api-key "$(<"$work/cluster/api.key")")
    bench claims --api "$api" "${load[@]}"
    bench claims --api "$api" "${load[@]}" --complete
    bench gateway --gateway "127.0.0.1:$((port + 201))" "${load[@]}"
    bench replays --gateway "127.0.0.1:$((port + 202))" "${load[@]}"
    # A process writes its profile when it exits.
    stop_servers
}

build off -Cprofile-generate
train plain >&2
train encrypted >&2
"$profdata" merge -o "$profile" "$work"/*.profraw
build "${LTO:-fat}" "-Cprofile-use=$profile" -Cembed-bitcode=yes
echo "$binary"
