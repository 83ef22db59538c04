#!/usr/bin/env bash
# Upgrades a cluster on loopback under load, goes back while the feature version is held, and upgrades it for good. Fails if a claim
# fails, an earlier response is not replayed, replicas differ, or the feature version is activated too early or not at all.
#
# usage: scripts/upgrade.sh --from OLD [--to NEW] [--seconds N]
#   --from OLD       the program that runs before: the previous release, or this one
#   --to NEW         the program that takes over; otherwise a release build is made
#   --seconds N      how long each step is under load                  [10]
# Environment: TMPDIR holds the data.
set -euo pipefail

here=$(cd "$(dirname "$0")/.." && pwd)
old='' new='' seconds=10
usage() { sed -n '2,9p' "$0" | cut -c3- >&2 && exit 2; }
while (($# > 1)); do
    case $1 in
    --from) old=$2 && shift 2 ;;
    --to) new=$2 && shift 2 ;;
    --seconds) seconds=$2 && shift 2 ;;
    *) usage ;;
    esac
done
(($# == 0)) && [[ -n $old ]] || usage
if [[ -z $new ]]; then
    cargo build --release --manifest-path "$here/Cargo.toml"
    new=${CARGO_TARGET_DIR:-$here/target}/release/oncegate
fi

work=$(mktemp -d)
dir=$work/cluster upstream='' gateway=''
cleanup() {
    "$here/scripts/cluster-down.sh" --dir "$dir" 2>/dev/null || true
    [[ -z $upstream ]] || kill "$upstream" 2>/dev/null || true
    [[ -z $gateway ]] || kill "$gateway" 2>/dev/null || true
    wait 2>/dev/null || true
    rm -rf "$work"
}
trap cleanup EXIT

port=$((20000 + RANDOM % 10000))
api() { echo "127.0.0.1:$((port + 200 + $1))"; }
up() { ONCEGATE_BIN=$1 "$here/scripts/cluster-up.sh" --dir "$dir" --port "$((port + 100))" --upstream "http://127.0.0.1:$port" >/dev/null; }
# The same request to each gateway; says whether the answer was kept.
ask() {
    for node in 1 2 3 4; do
        curl --silent --show-error --fail --dump-header - --output /dev/null "http://127.0.0.1:$((port + 300 + node))/orders/$1" \
            -H "Authorization: Bearer $(<"$dir/api.key")" -H "Idempotency-Key: $1-$node" -H 'Content-Type: application/json' -d "{\"order\":$node}" |
            grep -ci '^idempotent-replayed: true' || true
    done | paste -sd ' '
}
# Replaces the program of a node while the others are under load.
replace() {
    local node=$1 program=$2 others
    others=$(for other in 1 2 3; do [[ $other == "$node" ]] || api "$other"; done | paste -sd ,)
    "$new" bench claims --api-key "$(<"$dir/api.key")" --api "$others" --connections 8 --seconds "$seconds" --warm-up 0 &
    local load=$!
    sleep 1
    kill -TERM "$(<"$dir/$node.pid")"
    while kill -0 "$(<"$dir/$node.pid")" 2>/dev/null; do sleep 0.1; done
    up "$program"
    wait "$load"
}
fail() { echo "$1" >&2 && exit 1; }
# Replaces the gateway that has no node.
start_gateway() {
    if [[ -n $gateway ]]; then kill "$gateway" && wait "$gateway"; fi
    sed -e '/^\[node\]/,/^$/d' -e "s/:$((port + 201))/:$((port + 204))/; s/:$((port + 301))/:$((port + 304))/" "$dir/1.toml" >"$dir/gateway.toml"
    "$1" gateway --config "$dir/gateway.toml" >>"$dir/log" 2>&1 &
    gateway=$!
}
gateway_ready() { curl --silent --fail --retry 10 --retry-delay 1 --retry-all-errors --output /dev/null "http://$(api 4)/readyz"; }
feature_version() { ONCEGATE_TOKEN=$(<"$dir/admin.token") "$new" cluster status --api "$(api 1)" --json | jq ".feature_version.$1"; }
# Prints how many distinct digests the replicas of a shard have, and how many distinct log positions.
digests() {
    for replica in 1 2 3; do
        curl --silent --show-error --fail -H "Authorization: Bearer $(<"$dir/admin.token")" "http://$(api "$replica")/v1/admin/cluster/digest?shard=$1"
    done | jq --slurp --raw-output 'select(length == 3) | "\(map(.digest) | unique | length) \(map(.applied_index) | unique | length)"'
}
compare_replicas() {
    for _ in {1..50}; do
        case $(digests "$1") in
        '1 1') return ;;
        *' 1') fail "the replicas of shard $1 differ" ;;
        *) sleep 0.2 ;;
        esac
    done
    fail "the replicas of shard $1 do not reach the same position"
}
step=0
verify() {
    step=$((step + 1))
    ONCEGATE_TOKEN=$(<"$dir/admin.token") "$new" cluster status --api "$(api 1)" | grep '^feature'
    [[ $(ask "step-$step") == "0 0 0 0" ]] || fail "a new request was replayed"
    for key in before $(seq -f step-%g "$step"); do
        [[ $(ask "$key") == "1 1 1 1" ]] || fail "the response to $key is not replayed"
    done
    for shard in {0..15}; do compare_replicas "$shard"; done
    ! grep -m 3 'unreadable' "$dir/log" >&2 || fail "one program does not understand the other"
}

"$new" bench upstream --listen "127.0.0.1:$port" &
upstream=$!
up "$old"
start_gateway "$old"
gateway_ready
initial=$(feature_version active)
[[ $(ask before) == "0 0 0 0" ]] || { echo "the old program does not run as it should" >&2 && exit 1; }
# Gives every node this program, with claims at the others.
roll() { # PROGRAM NAME
    for node in 1 2 3; do
        echo "-- node $node goes to the $2 program, with claims at the others"
        replace "$node" "$1"
        verify
    done
}

# Only the previous release's version has a way back.
if ((initial == 21)); then
    export ONCEGATE_HOLD_FEATURE_VERSION=$initial
    roll "$new" new
    start_gateway "$new"
    gateway_ready
    sleep 10
    verify
    [[ $(feature_version active) == "$initial" ]] || fail "the feature version was raised although it was held"

    start_gateway "$old"
    gateway_ready
    roll "$old" old
    unset ONCEGATE_HOLD_FEATURE_VERSION
fi

roll "$new" new
sleep 10
[[ $(feature_version active) == "$initial" ]] || fail "the feature version was raised while an old gateway was connected"

echo "-- upgrading the gateway, with claims at all nodes"
start_gateway "$new"
gateway_ready
"$new" bench claims --api-key "$(<"$dir/api.key")" --api "$(api 1),$(api 2),$(api 3)" --connections 8 --seconds 15 --warm-up 0
[[ $(feature_version active) == "$(feature_version supported)" ]] || fail "the feature version was not raised"
verify

echo "-- renaming the records of both releases"
printf '[defaults]\nisolate = "credential"\n' | cat "$dir/policy.toml" - >"$dir/renamed.toml"
ONCEGATE_TOKEN=$(<"$dir/admin.token") "$new" policy apply "$dir/renamed.toml" --api "$(api 1)"
verify
if [[ $(feature_version active) != "$initial" ]]; then
    start_gateway "$old"
    ! gateway_ready || fail "an old gateway was admitted after the upgrade"
    grep -m 1 'upgrade its oncegate binary' "$dir/log"
fi
echo "upgraded: no claim failed, and every response is replayed"
