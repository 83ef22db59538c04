#!/usr/bin/env bash
# Checks the rig, looks briefly for false refusals, and stops a region's API behind nginx and HAProxy.
# With EXHAUSTIVE=1, it also runs every case in its shortest form, whose figures mean nothing.
# That needs root and the programs of .ci/install, and leaves out etcd and Restate.
#
# usage: scripts/ci/rig.sh BINARY
set -euo pipefail
ONCEGATE_BIN=$(realpath -e "${1:?a binary is required}")
export ONCEGATE_BIN
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

declare -A shortest=(
    [backup_memory]="--variants backup --seconds 3 --rate 100 --mebibytes 256"
    [balancers]="--balancers nginx HAProxy --events api-down --seconds 1 --no-targets"
    [basics]="--seconds 1"
    [cost]="--payments 5 --kills 1 --no-targets"
    [crowds]="--rows paused"
    [fairness]="--seconds 1 --connections 10"
    [flow]="--seconds 20 clean"
    [footprint]="--keys 100"
    [goodput]="--stores oncegate --seconds 20 --offered 100 --plot $work/goodput.svg"
    [homes]="--seconds 1 --megabytes 1"
    [incidents]="--events killed-replica --servers uvicorn node --rate 2"
    [large_shard]="--mebibytes 128 --rate 20"
    [memory]="--rows small gateway --seconds 2 --rate 5"
    [namings]="--runs 1 --seconds 2"
    [overhead]="--runs 1 --seconds 2"
    [payments]="--systems oncegate --runs 1 --seconds 1 --warm-up 1 --clients 2"
    [refusals]="--jobs 2 longer-route jitter"
    [regions]="--stores oncegate --events link --regions AB"
    [scale]="--runs 1 --seconds 2 --connections 4 --no-targets"
    [search]="--records 2000 --tests $work/cluster-tests"
    [settling]="--events maintenance --lookups without --no-targets"
    [stored_requests]="--seconds 1 --outage 30 --backlog 20 --no-targets"
    [surge]="--seconds 2 --after 2 --no-targets"
    [week]="--keys 500 --seconds 5 --no-targets"
)

if [[ ${EXHAUSTIVE-} == 1 ]]; then
    tests=$(cargo test --workspace --locked --no-run --quiet --message-format json-render-diagnostics |
        jq -r 'select(.target.name == "cluster") | .executable // empty')
    ln -s "$tests" "$work/cluster-tests"
fi

for path in bench/cases/[a-z]*; do
    name=$(basename "$path" .py)
    if [[ ${EXHAUSTIVE-} == 1 || $name =~ ^(smoke|refusals|balancers)$ ]]; then
        # A case that is not listed runs with its defaults, so none can be forgotten.
        read -ra options <<<"${shortest[$name]-}"
        printf '\n-- %s, at %d s\n' "$name" "$SECONDS"
        bench/run.sh "$name" "${options[@]}"
    else
        bench/run.sh "$name" --help >/dev/null
    fi
done
