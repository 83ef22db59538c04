#!/usr/bin/env bash
# Compares the throughput of a baseline binary and of this binary: by default, with encryption at
# rest, and with continuous backup to a directory. Each round starts a new three-node cluster on
# loopback for each, in rotating order. Needs jq.
#
# usage: scripts/overhead.sh BASELINE BINARY [ROUNDS [SECONDS]]     (default: 6 rounds of 5 s)
# Environment: VARIANTS selects among "baseline default encrypted backup" [all].
# BACKUP_DIR holds the backup, which otherwise competes with the nodes for the disk of TMPDIR.
set -euo pipefail
baseline=$(realpath -e "${1:?a baseline binary is required}") binary=$(realpath -e "${2:?a binary is required}")
rounds=${3:-6} seconds=${4:-5}
policy=$(realpath "$(dirname "$0")/../src/cli/dev/dev.toml")
work=$(mktemp -d) net=127.0.$((RANDOM % 250 + 1)) pids=()
backup=$(mktemp -d -p "${BACKUP_DIR:-$work}")
stop() {
    ((${#pids[@]} == 0)) || { kill -KILL "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true
    pids=()
}
trap 'stop; rm -rf "$work" "$backup"' EXIT
cd "$work"
umask 077
openssl rand -hex 32 >secret
openssl rand -hex 32 >key

start() {
    local server=$binary node
    [[ $1 != baseline ]] || server=$baseline
    rm -rf data "${backup:?}"/*
    "$binary" bench upstream --listen "$net.9:9999" &
    pids+=($!)
    for node in 1 2 3; do
        cat >"$node.toml" <<END
node = { id = $node, data_dir = "data/$node", peer_listen = "$net.$node:7101" }
api = { listen = "$net.$node:7201" }
gateway = { listen = "$net.$node:8080", upstream = "http://$net.9:9999" }
[cluster]
name = "bench"
secret_file = "secret"
peers = [{ id = 1, addr = "$net.1:7101" }, { id = 2, addr = "$net.2:7101" }, { id = 3, addr = "$net.3:7101" }]
END
        [[ $1 != encrypted ]] || printf '[encryption]\nkey_file = "key"\n' >>"$node.toml"
        [[ $1 != backup ]] || printf '[backup]\nurl = "%s"\n' "$backup" >>"$node.toml"
        "$server" serve --config "$node.toml" --policy "$policy" --log-level error >&2 &
        pids+=($!)
    done
    curl -fs --fail-early --retry 30 --retry-all-errors --retry-delay 1 "http://$net.[1-3]:7201/readyz" >/dev/null
}

rate() { "$binary" bench "$@" --seconds "$seconds" --warm-up 1 --json | jq -s '.[0].per_second'; }

# Runs for every variant, so that each pays for the scrapes.
sample_backup_lag() {
    while sleep 1; do
        curl -s "http://$net.[1-3]:7201/metrics" --header 'Authorization: Bearer dev-admin' |
            awk '/^oncegate_backup_lag_seconds/ { print $2 }'
    done
}

read -ra variants <<<"${VARIANTS:-baseline default encrypted backup}"
for ((round = 0; round < rounds; round++)); do
    for turn in "${!variants[@]}"; do
        variant=${variants[(round + turn) % ${#variants[@]}]}
        start "$variant"
        sample_backup_lag >lags &
        pids+=($!)
        claims=$(rate claims --api "$net.1:7201,$net.2:7201,$net.3:7201")
        gateway=$(rate gateway --gateway "$net.1:8080")
        stop
        printf '{"variant":"%s","claims":%s,"gateway":%s,"backup_lag_max":%s}\n' \
            "$variant" "$claims" "$gateway" "$(jq -s max lags)" | tee -a results
    done
done
echo "medians per second:"
jq -cs 'def median: sort | (.[length / 2 | floor] + .[(length - 1) / 2 | floor]) / 2;
    group_by(.variant)[] | {variant: .[0].variant, claims: map(.claims) | median, gateway: map(.gateway) | median}' results
