#!/usr/bin/env bash
# Runs a command with tools and compiled dependencies that outlast the clone, in ~/.cache/oncegate-ci.
# It sets ONCEGATE_TOOLS and CARGO_TARGET_DIR, unless they are set already.
#
# usage: scripts/ci/with-cache.sh COMMAND...
set -euo pipefail
cd "$(dirname "$0")/../.."
cache=${XDG_CACHE_HOME:-$HOME/.cache}/oncegate-ci

# A second run would replace the binaries that the first one tests.
mkdir -p "$cache"
exec 9>"$cache/lock"
flock --nonblock 9 || { echo "waiting for another run that uses $cache" && flock 9; }

digest() { sha256sum | cut -c-16; }

# Prints the directory of this kind for the key on stdin, and deletes those of other keys.
directory() {
    local name
    name=$1-$(digest)
    find "$cache" -mindepth 1 -maxdepth 1 -name "$1-*" ! -name "$name" -exec rm -rf {} +
    echo "$cache/$name"
}

if [[ -z ${ONCEGATE_TOOLS-} ]]; then
    # The packages in it have stamps of their own, but depend on these interpreters.
    ONCEGATE_TOOLS=$({ cat .ci/install; python3 --version || true; node --version || true; } 2>&1 | directory tools)
fi

if [[ -z ${CARGO_TARGET_DIR-} ]]; then
    # Within it, Cargo keys each dependency by its version in the lockfile. A new lockfile thus
    # rebuilds only what has changed.
    CARGO_TARGET_DIR=$(rustc -vV | directory target)
    export CARGO_TARGET_DIR

    # Cargo compares only the times of files, so it could take another clone's build for this one's.
    sources=$({ pwd && git rev-parse HEAD && git diff --binary HEAD; } | digest)
    if ! grep -qsx "$sources" "$cache/sources"; then
        cargo clean --quiet --locked --workspace
        cargo clean --quiet --locked --workspace --profile quick
        cargo clean --quiet --locked --workspace --manifest-path bench/Cargo.toml
        cargo clean --quiet --doc
        echo "$sources" >"$cache/sources"
    fi
fi

# A server that a test leaves behind must not keep the lock.
export ONCEGATE_TOOLS
"$@" 9>&-
