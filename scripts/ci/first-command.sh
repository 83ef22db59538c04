#!/usr/bin/env bash
# Runs the README's first command, and replays a key.
# Needs curl, ip, and permission to create user namespaces.
#
# usage: scripts/ci/first-command.sh [--build]
#   --build  only compile
# Environment: EXHAUSTIVE=1 first does so without the feature `testing`, which takes a second build.
set -euo pipefail
cd "$(dirname "$0")/../.."

# The command uses fixed ports, so it runs in a network of its own once it is built.
if [[ ${1-} != --isolated ]]; then
    readme=$(grep -o '^cargo run [^#]*' README.md)
    lines=("$readme")
    [[ ${EXHAUSTIVE-} != 1 ]] || lines=("${readme/--features testing /}" "$readme")
    for line in "${lines[@]}"; do
        read -ra command <<<"$line"
        CARGO_TERM_QUIET=true "${command[@]}" --help >/dev/null
        [[ ${1-} == --build ]] ||
            unshare --map-root-user --net scripts/ci/first-command.sh --isolated "${command[@]}"
    done
    exit 0
fi
command=("${@:2}")
PATH=$PATH:/usr/sbin ip link set lo up

work=$(mktemp -d)
"${command[@]}" --data-dir "$work/data" >"$work/log" 2>&1 &
server=$!
finish() {
    local status=$?
    kill "$server" || true
    wait
    ((status == 0)) || cat "$work/log"
    rm -rf "$work"
}
trap finish EXIT

order() {
    curl --silent --fail --noproxy '*' --max-time 30 --retry 120 --retry-delay 1 --retry-all-errors \
        --dump-header "$work/headers" --output "$work/$1" http://127.0.0.1:8080/orders \
        -H 'Authorization: Bearer dev' -H 'Idempotency-Key: order-1' -H 'Content-Type: application/json' \
        -d '{"item":"book","amount":1200}'
}
order first
order retry

grep '"execution":1}' "$work/first"
grep '^idempotent-replayed: true' "$work/headers"
cmp "$work/first" "$work/retry"
