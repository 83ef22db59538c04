#!/usr/bin/env bash
# Checks the documentation comments, and compares the public Rust API with its committed snapshot.
#
# usage: scripts/ci/public-api.sh [--update]
#   --update  rewrite the snapshot. A removed or changed line breaks users, and a new one is frozen.
set -euo pipefail
cd "$(dirname "$0")/../.."
snapshot=tests/released_api/snapshot.txt
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# rustdoc's JSON output is unstable, which is safe with a pinned toolchain. Only rustdoc gets the
# variable that unlocks it, because Cargo would rebuild the dependencies if it saw that variable.
mkdir -p "$target"
printf '#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n' >"$target/rustdoc-json"
chmod +x "$target/rustdoc-json"
RUSTDOC=$target/rustdoc-json \
    RUSTDOCFLAGS='-D warnings -Z unstable-options --output-format json --document-hidden-items' \
    cargo doc --workspace --no-deps --document-private-items --keep-going --locked --quiet
python3 scripts/ci/public_api.py "$target/doc" oncegate cluster protocol oncegate_client >"$target/public-api.txt"

if [[ ${1-} == --update ]]; then
    cp "$target/public-api.txt" "$snapshot"
elif ! diff "$snapshot" "$target/public-api.txt"; then
    echo "the public Rust API has changed; if that is intended, run $0 --update" >&2
    exit 1
fi
