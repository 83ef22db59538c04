#!/usr/bin/env bash
# Writes the compatibility fixture of a release: a policy, a data directory and a backup produced by that release's binary, and the
# responses it gave. tests/product/recovery/released.rs opens them. Never regenerate the fixture of an earlier release.
#
# usage: scripts/release/fixtures.sh [--encrypted | --continuous] BINARY ARCHIVE
#   --encrypted    use encryption and key digests, and leave out the bulk data, which would not compress
#   --continuous   keep a continuous backup instead of a single one, and leave out the bulk data
# Requires curl, jq, zstd and libfaketime.
set -euo pipefail

encrypted=false continuous=false
if [[ ${1-} == --encrypted ]]; then encrypted=true && shift; fi
if [[ ${1-} == --continuous ]]; then continuous=true && shift; fi
if (($# != 2)); then
    sed -n '2,8p' "$0" | cut -c3- >&2
    exit 2
fi
binary=$(realpath "$1") archive=$(realpath -m "$2")
faketime=$(find /usr/lib -name libfaketimeMT.so.1 -print -quit)
[[ -n $faketime ]] || { echo "install libfaketime" >&2 && exit 1; }
# Records are dated 2025-01-01, so that no test machine's clock is behind them.
backdated=(env "LD_PRELOAD=$faketime" "FAKETIME=-$(($(date +%s) - 1735689600))" FAKETIME_DONT_FAKE_MONOTONIC=1 "$binary")

work=$(mktemp -d) node='' upstream=''
cleanup() {
    for pid in $node $upstream; do kill -KILL "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    rm -rf "$work"
}
trap cleanup EXIT
cd "$work"

port=$((20000 + RANDOM % 10000))
declare -A address=([upstream]=127.0.0.1:$port [peer]=127.0.0.1:$((port + 1)) [api]=127.0.0.1:$((port + 2)) [gateway]=127.0.0.1:$((port + 3)))
digest() { printf %s "$1" | sha256sum | cut -c-64; }

# The cluster name, secret and data_dir are those of the product tests.
(umask 077 && printf 'a secret of the tests, long enough' >cluster.secret)
cat >1.toml <<EOF
[cluster]
name = "test"
secret_file = "cluster.secret"
peers = [{ id = 1, addr = "${address[peer]}", region = "eu-west" }]
[node]
id = 1
data_dir = "data/1"
peer_listen = "${address[peer]}"
[api]
listen = "${address[api]}"
[gateway]
listen = "${address[gateway]}"
upstream = "http://${address[upstream]}"
EOF
cat >policy.toml <<EOF
homes = [{ name = "eu", shards = 1, prefer = "eu-west" }]
[defaults]
retention = "3650d"
references = ["/note"]
[[operation]]
match = "POST /payouts"
name = "payouts"
natural_key = ["/id"]
retention = "forever"
max_snapshot = "1MiB"
[[operation]]
match = "POST /charges/{id}"
scope = "account"
scope_by = ["json:/shop"]
isolate = "credential"
[[operation]]
match = "POST /transfers"
name = "transfers"
on_unknown = "resume"
journal = "always"
[[admin]]
name = "ops"
role = "operator"
token_sha256 = "$(digest ops)"
[[tenant]]
name = "a"
credentials = [{ name = "web", api_key_sha256 = "$(digest 'secret of a')", use = ["gateway", "claims"] }]
[[tenant]]
name = "b"
home = "eu"
quota = { keys = 1000 }
credentials = [{ name = "web", api_key_sha256 = "$(digest 'secret of b')", use = ["gateway", "claims"] }]
[auth.passthrough]
tenant = "users"
credentials = "stable"
EOF
# Enough tenants to exceed 1 MiB, and enough large records in one shard that its log is purged and its store writes a table.
tenants=7000 bulk=150 files=(policy.toml exchanges.jsonl views.jsonl journals.jsonl backup data)
if $continuous; then
    tenants=0 bulk=0
    mkdir live
fi
if $encrypted; then
    tenants=0 bulk=0
    files+=(keys)
    (umask 077 && printf '%s\n' "$(digest 'encryption key')" "$(digest 'digest key')" >keys)
    mapfile -t ids < <("$binary" key-ids keys)
    printf '[encryption]\nkey_file = "keys"\n' >>1.toml
    printf '[encryption]\nrequired_key = "%s"\ndigest_key = "%s"\n' "${ids[@]}" >>policy.toml
fi
for ((n = 1; n <= tenants; n++)); do
    printf '[[tenant]]\nname = "t%d"\ncredentials = [{ name = "web", api_key_sha256 = "%064d", use = ["gateway"] }]\n' "$n" "$n"
done >>policy.toml

# post LISTENER TENANT PATH KEY BODY: prints the status and leaves the body in the file "response".
post() {
    curl --silent --show-error --output response --write-out '%{http_code}' "http://${address[$1]}$3" \
        -H "Authorization: Bearer secret of $2" -H "Idempotency-Key: $4" -H 'Content-Type: application/json' --data-binary "$5"
}
# record STATUS LISTENER TENANT PATH KEY BODY: sends a retry and saves the exchange.
record() {
    [[ $(post "${@:2}") == "$1" ]] || { echo "unexpected response to $*: $(head -c 500 response)" >&2 && exit 1; }
    jq -nc --argjson status "$1" --arg listener "$2" --arg tenant "$3" --arg path "$4" --arg key "$5" --arg body "$6" \
        --rawfile response response --argjson in_backup "$in_backup" '$ARGS.named' >>exchanges.jsonl
}
proxy() {
    local status
    status=$(post gateway "$@")
    [[ $status == 2* ]] || { cat response >&2 && exit 1; }
    record "$status" gateway "$@"
}
claim() { printf '{"operation":"payouts","payload":{"id":"%s"},"attempt":"%s"}' "$1" "$2"; }
# finish TENANT ID CALL FIELDS: claims a key and ends the attempt with CALL.
finish() {
    [[ $(post api "$1" /v1/claims unused "$(claim "$2" first)") == 201 ]] || { cat response >&2 && exit 1; }
    jq -c --arg id "$2" "{operation: \"payouts\", key: ([\$id] | tojson), fence, token} + $4" response >call
    [[ $(post api "$1" "/v1/claims/$3" unused @call) == 200 ]] || { cat response >&2 && exit 1; }
}
completed() {
    finish "$1" "$2" complete "{json: {id: \$id, padding: (\"x\" * $3)}}"
    record 200 api "$1" /v1/claims unused "$(claim "$2" retry)"
}
# view QUERY: saves an operator's view of a record, which includes its request details.
view() {
    curl --silent --show-error --fail -H 'Authorization: Bearer ops' "http://${address[api]}/v1/admin/record?$1" |
        jq -c --arg query "$1" --argjson in_backup "$in_backup" '$ARGS.named + {record: .}' >>views.jsonl
}
transfer() { printf '{"operation":"transfers","key":"%s","payload":1,"attempt":"%s","journal_database":"a"}' "$1" "$2"; }
# journaled TENANT KEY MARKER: ends an attempt with a journal's marker, and saves the journal's header.
journaled() {
    [[ $(post api "$1" /v1/claims unused "$(transfer "$2" first)") == 201 ]] || { cat response >&2 && exit 1; }
    jq -c --arg tenant "$1" --arg key "$2" --arg marker "$3" --argjson in_backup "$in_backup" \
        '$ARGS.named + {journal}' response >>journals.jsonl
    jq -c --arg key "$2" --arg journal "$3; database=\"a\"" '{operation: "transfers", $key, fence, token, $journal, json: 1}' response >call
    [[ $(post api "$1" /v1/claims/complete unused @call) == 200 ]] || { cat response >&2 && exit 1; }
}
# One record of every kind, for a tenant without a home and one with a home. Then two passthrough callers use the same key.
write_records() {
    for tenant in a b; do
        proxy "$tenant" /orders "$1" '{"amount":12.50,"note":"grüße"}'
        proxy "$tenant" /charges/7 "$1" '{"shop":"s1"}'
        proxy "$tenant" /payouts unused "{\"id\":\"$1-proxied\"}"
        record 422 gateway "$tenant" /payouts unused "{\"id\":\"$1-proxied\",\"amount\":1}"
        finish "$tenant" "$1-unknown" unknown '{}'
        record 409 api "$tenant" /v1/claims unused "$(claim "$1-unknown" retry)"
        completed "$tenant" "$1-completed" 10
        journaled "$tenant" "$1-finished" complete
        journaled "$tenant" "$1-unfinished" incomplete
        journaled "$tenant" "$1-blocked" 'blocked; step="receipt"'
        view "tenant=$tenant&operation=POST%20/orders&key=$1"
    done
    for user in alice bob; do proxy "$user" /orders "$1" "{\"user\":\"$user\"}"; done
}

"$binary" bench upstream --listen "${address[upstream]}" >/dev/null &
upstream=$!
start_node() {
    "${backdated[@]}" serve --config 1.toml --policy policy.toml --log-level warn &
    node=$!
    curl --silent --fail --retry 60 --retry-delay 1 --retry-all-errors --output /dev/null "http://${address[api]}/readyz"
}
start_node
# Only an established cluster backs up without an encryption key.
if $continuous; then
    kill "$node" && wait "$node"
    printf '[backup]\nurl = "live"\n' >>1.toml
    start_node
fi

in_backup=true
write_records flushed
for ((n = 1; n <= bulk; n++)); do completed b "bulk-$n" 90000; done
sleep 3
if $continuous; then sleep 7 && mv live backup; else "${backdated[@]}" cluster backup backup --config 1.toml; fi
# The node is killed before the last of these records reach the record store.
in_backup=false
write_records logged
kill -KILL "$node"
wait "$node" 2>/dev/null || true
node=''

mkdir -p "$(dirname "$archive")"
tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner "${files[@]}" |
    zstd --quiet --force -12 --long=27 -o "$archive"
du -h "$archive"
