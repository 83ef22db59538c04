#!/usr/bin/env bash
# Builds oncegate with profile-guided optimization, and prints the binary's path.
# It builds twice: the first binary serves a load on loopback and records the profile.
#
# usage: scripts/optimize.sh
# Environment: LLVM_PROFDATA names the llvm-profdata of rustc's LLVM version. The default is the one
# that `rustup component add llvm-tools` installs.
set -euo pipefail
(($# == 0)) || { echo "usage: $0" >&2 && exit 2; }
cd "$(dirname "$0")/.."
host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
command -v "$profdata" >/dev/null ||
    { echo "llvm-profdata not found: run 'rustup component add llvm-tools' or set LLVM_PROFDATA" >&2 && exit 1; }
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/optimized")
binary=$target/dist/oncegate
mkdir -p "$target"

work=$(mktemp -d) upstream=''
cleanup() {
    [[ ! -d $work/cluster ]] || scripts/cluster-down.sh --dir "$work/cluster"
    [[ -z $upstream ]] || kill "$upstream"
    rm -rf "$work"
}
trap cleanup EXIT

# Only the workspace's crates get the flag. They hold the instances of tokio, hyper and openraft
# generics too, and the dependencies are compiled once.
build() { # RUSTC_FLAG
    local wrapper=$target/rustc-with-profile
    printf '#!/usr/bin/env bash\nexec "$@" %q\n' "$1" >"$wrapper"
    chmod +x "$wrapper"
    # Cargo does not notice that the wrapper has changed.
    cargo clean --profile dist --quiet --target-dir "$target" --package=oncegate{,-cluster,-protocol}
    LLVM_PROFILE_FILE=/dev/null RUSTC_WORKSPACE_WRAPPER=$wrapper \
        cargo build --profile dist --locked --package oncegate --target-dir "$target"
}

# Only the nodes' profiles are kept, not the load generator's.
bench() { LLVM_PROFILE_FILE=/dev/null "$binary" bench "$@"; }

train() {
    local port=$((20000 + RANDOM % 10000)) load=(--connections 32 --seconds 4 --warm-up 0)
    local api=127.0.0.1:$((port + 101)),127.0.0.1:$((port + 102)),127.0.0.1:$((port + 103))
    LLVM_PROFILE_FILE=/dev/null "$binary" bench upstream --listen "127.0.0.1:$port" &
    upstream=$!
    ONCEGATE_BIN=$binary scripts/cluster-up.sh --dir "$work/cluster" --port "$port" --shards 3 \
        --upstream "http://127.0.0.1:$port"
    bench claims --api "$api" "${load[@]}"
    bench claims --api "$api" "${load[@]}" --complete
    bench gateway --gateway "127.0.0.1:$((port + 201))" "${load[@]}"
    bench replays --gateway "127.0.0.1:$((port + 202))" "${load[@]}"
    # A process writes its profile when it exits.
    scripts/cluster-down.sh --dir "$work/cluster"
}

build "-Cprofile-generate=$work/profiles"
train >&2
"$profdata" merge -o "$work/oncegate.profdata" "$work"/profiles/*.profraw
build "-Cprofile-use=$work/oncegate.profdata"
echo "$binary"
