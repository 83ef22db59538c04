#!/usr/bin/env bash
# Writes a data directory and a backup with records under many spellings of their paths. One fixture keeps them apart,
# and the other gives some to a catch-all. The tests in tests/product/configuration/spellings open them.
#
# usage: scripts/release/path-fixture.sh oncegate-0.4.0 tests/fixtures/b39db48f-paths.tar.zst
#        scripts/release/path-fixture.sh oncegate-0.5.0 tests/fixtures/f5ff9293-paths.tar.zst
# Requires curl, jq, zstd and libfaketime.
set -euo pipefail

binary=$(realpath "${1:?the binary is missing}") archive=$(realpath -m "${2:?the archive is missing}")
faketime=$(find /usr/lib -name libfaketimeMT.so.1 -print -quit)
# Records are dated 2025-01-01, so that no test machine's clock is behind them.
backdated=(env "LD_PRELOAD=${faketime:?install libfaketime}" "FAKETIME=-$(($(date +%s) - 1735689600))" FAKETIME_DONT_FAKE_MONOTONIC=1 "$binary")
work=$(mktemp -d) port=$((20000 + RANDOM % 10000))
trap 'jobs -p | xargs -r kill -KILL; wait; rm -rf "$work"' EXIT
cd "$work"
upstream=127.0.0.1:$port peer=127.0.0.1:$((port + 1)) api=127.0.0.1:$((port + 2)) gateway=127.0.0.1:$((port + 3))
digest() { printf %s "$1" | sha256sum | cut -c-64; }

(umask 077 && printf 'a secret of the tests, long enough' >cluster.secret)
cat >1.toml <<EOF
cluster = { name = "test", secret_file = "cluster.secret", peers = [{ id = 1, addr = "$peer", region = "eu-west" }] }
node = { id = 1, data_dir = "data/1", peer_listen = "$peer" }
api = { listen = "$api" }
gateway = { listen = "$gateway", upstream = "http://$upstream" }
EOF
cat >policy.toml <<EOF
defaults = { retention = "3650d", forward = { key = "derived" } }
operation = [
    { match = "POST /payments/{id}" },
    { match = "POST /shared/{id}", scope = "account" },
    { match = "POST /isolated", isolate = "credential" },
    { match = "POST /checkouts/{id}", on_unknown = "resume" },
    { match = "POST /v1/pay/{id}" },
    { match = "POST /v1/isolated", isolate = "credential" },
    { match = "POST /v1/{*rest}" },
]
admin = [{ name = "ops", role = "operator", token_sha256 = "$(digest ops)" }]
[[tenant]]
name = "a"
credentials = [{ name = "web", api_key_sha256 = "$(digest 'secret of a')", use = ["gateway", "claims"] }]
EOF

post() { curl -sS --fail-with-body --path-as-is -H "Authorization: Bearer $1" -H 'Content-Type: application/json' "${@:2}"; }
# abandon KEY PATH: leaves the outcome of a middleware request unknown, and saves its grant as KEY.json.
abandon() {
    jq -n --arg key "$1" --arg target "$2" \
        '{caller: "u", attempt: "1", method: "POST", $target, headers: [["idempotency-key", $key]], body_base64: ""}' |
        post 'secret of a' "http://$api/v1/claims/http" -d @- >"$1.json"
    jq '{handle, response: null}' "$1.json" | post 'secret of a' "http://$api/v1/claims/http/complete" -d @- >/dev/null
}

"$binary" bench upstream --listen "$upstream" >/dev/null &
"${backdated[@]}" serve --config 1.toml --policy policy.toml --log-level warn &
node=$!
curl --silent --fail --retry 60 --retry-delay 1 --retry-all-errors --output /dev/null "http://$api/readyz"
until post ops "http://$api/v1/admin/cluster" | jq -e '.feature_version | .active == .supported' >/dev/null; do sleep 1; done

# Each path is also its request's key.
for path in /payments/a@b /payments/a%40b /%70ayments/a@b /payments/a@b/ //PAYMENTS/%61@b /shared/a%40b /shared/a@b/ /isolated/ \
    /users/jos%c3%a9 /users/jos%C3%A9/ /users/%6Aos%C3%a9 /v1/{pay/a,pay/a/,PAY/a,/pay/a,isolated/,carts}; do
    post 'secret of a' "http://$gateway$path" -H "Idempotency-Key: $path" -d '{}' >/dev/null
done
for path in /v1/{carts,pay/a,isolated}; do
    post 'secret of a' "http://$gateway$path" -H "Idempotency-Key: everywhere" -d '{}' >/dev/null
done
abandon resumed /checkouts/a%40b
abandon released /payments/a%40b
jq '{tenant: "a", credential: "caller:u", operation: "POST /payments/{id}", key: "released", fence, verdict: "released", force: true,
    reason: "not found"}' released.json | post ops "http://$api/v1/admin/records/resolve" -d @- >/dev/null
"${backdated[@]}" cluster backup backup --config 1.toml
kill -KILL "$node"
wait "$node" || true
tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner policy.toml ./*.json backup data | zstd -qf -19 -o "$archive"
