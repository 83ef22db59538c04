#!/usr/bin/env bash
# Tests the form recipes of docs/guides/recipes.md with real Next.js, Laravel, Rails and Turbo in Chromium.
# It is not part of CI. Needs Node.js, ip, permission to create user namespaces, and Debian's
# chromium, php-cli, php-laravel-framework, ruby-railties and puma.
#
# usage: scripts/release/recipes.sh [BINARY]     (default: target/debug/oncegate)
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
binary=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/oncegate}")
for program in chromium php puma; do
    command -v "$program" >/dev/null || { echo "$program is missing; see the top of $0" >&2 && exit 1; }
done
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -r "$root"/tests/recipes/* "$root/docs/guides/recipes.md" "$work"
cd "$work"
ln -s "$binary" oncegate
mkdir -p laravel/{storage,bootstrap/cache}
npm ci --ignore-scripts --loglevel error --no-audit --no-fund

# The applications get their own ports and no route to another host, and end with the test.
env -i PATH="$work:$work/node_modules/.bin:$PATH:/usr/sbin" HOME="$work" LANG=C.UTF-8 \
    CHROMIUM="$(command -v chromium)" NEXT_TELEMETRY_DISABLED=1 \
    unshare --map-root-user --net --pid --fork --kill-child --mount-proc \
    bash -ec 'ip link set lo up; next build nextjs; node --test-reporter spec forms.cjs'
