#!/usr/bin/env bash
# Benchmarks oncegate beside other stores and nginx, and writes a report. See bench/README.md.
#
# usage: bench/run.sh CASE [OPTION...]           (bench/rig/README.md lists the cases; each has its own --help)
#        bench/run.sh [OPTION...] [SUITE...]     (default: peers responses disk shards nodes cores proxy floor overload counters)
#        bench/run.sh [OPTION...] requests       (whole requests; this suite runs alone)
#   --runs N          interleaved runs [3; requests: 9]
#   --seconds S       measured time per case [3; requests: 0.8]
#   --warm-up S       unmeasured time before each case [0.5; requests: 0.2]
#   --servers A,B     replaces each suite's servers, such as oncegate+threads=2,baseline,nats
#   --cases A,B       replaces each server's WORKLOAD:CLIENTS cases, such as claim:64,cycle:64
#   --baseline FILE   another oncegate binary, added to every suite but shards, nodes and cores
#   --batch-size N    claims per batch, at most 256 [32]
#   --replay-keys N   completed keys for the replay workload; cold has four times as many [10000]
#   --responses FILE  a JSON array or object of responses, which the responses suite imitates [generated ones]
#   --port N          first of 22 free loopback ports, or of 22 for each server of requests [17400]
#   --out DIR         output directory; existing results are extended [.oncegate/bench/TIME]
# Environment: ONCEGATE_BIN (skips the build), NATS_SERVER, POSTGRES_BIN (a directory),
# ONCEGATE_TOOLS (see install.sh), TMPDIR (holds the servers' data).
set -euo pipefail
here=$(dirname "$(realpath "$0")")
root=$(dirname "$here")
PATH=${ONCEGATE_TOOLS:-$root/.oncegate/tools}/bin:$PATH:/usr/sbin

module=${1:-}
module=${module//-/_}
if [[ $module =~ ^[a-z][a-z0-9_]*$ && (-d $here/cases/$module || -f $here/cases/$module.py) ]]; then
    PYTHONPATH=$here exec python3 -B -m "cases.$module" "${@:2}"
fi

fail() {
    echo "error: $*" >&2
    exit 1
}

runs='' seconds='' warm_up='' batch_size=32 replay_keys=10000 port=17400
servers='' cases='' baseline='' responses='' suites=() out=$root/.oncegate/bench/$(date +%Y%m%d-%H%M%S)
integer='[1-9][0-9]*'
workloads='claim|cycle|replay|cold|contend|batch|passthrough|protected|overload'
one_case="($workloads|payment|retry|keyless|large):$integer"
while (($#)); do
    case $1 in
    peers | responses | disk | shards | nodes | cores | proxy | floor | overload | counters) suites+=("$1") && shift && continue ;;
    requests) suites+=("$1") && shift && continue ;;
    -h | --help) exec sed -n '2,/^set/s/^# \?//p' "$0" ;;
    --runs | --batch-size | --replay-keys | --port) pattern=$integer ;;
    --seconds | --warm-up) pattern='[0-9]*\.?[0-9]+' ;;
    --cases) pattern="$one_case(,$one_case)*" ;;
    --servers) pattern='[a-z][-a-z0-9+=,]*' ;;
    --baseline | --responses | --out) pattern='.+' ;;
    *) fail "unknown argument '$1'; see --help" ;;
    esac
    [[ ${2:-} =~ ^$pattern$ ]] || fail "invalid value '${2:-}' for $1; see --help"
    option=${1#--}
    printf -v "${option//-/_}" %s "$2"
    shift 2
done
if [[ ${suites[*]} == *requests* ]]; then
    ((${#suites[@]} == 1)) || fail "the requests suite runs alone"
    : "${runs:=9}" "${seconds:=0.8}" "${warm_up:=0.2}"
fi
: "${runs:=3}" "${seconds:=3}" "${warm_up:=0.5}"
[[ $seconds == *[1-9]* ]] || fail "--seconds must be greater than 0"
((batch_size <= 256)) || fail "--batch-size must be at most 256"
((port <= 65514)) || fail "--port must be at most 65514"
if ((${#suites[@]} == 0)); then
    suites=(peers)
    [[ -n $servers$cases ]] || suites+=(responses disk shards nodes cores proxy floor overload counters)
fi

# shellcheck source=bench/servers/process.sh
source "$here/servers/process.sh"
# shellcheck source=bench/servers/peers.sh
source "$here/servers/peers.sh"
# shellcheck source=bench/servers/alternate.sh
source "$here/servers/alternate.sh"

suite_servers() { # SUITE
    [[ -z $servers ]] || { echo "${servers//,/ }" && return; }
    case $1 in
    peers) echo oncegate ${baseline:+baseline} etcd nats redis postgres postgres-quorum ;;
    responses) echo oncegate ${baseline:+baseline} nats postgres-quorum ;;
    disk) echo oncegate ${baseline:+baseline} postgres ;;
    shards) echo oncegate+shards={1,3,16,64} ;;
    nodes) echo oncegate+nodes={1,3,5,9} ;;
    cores) echo oncegate{,+nodes=1}+cores={1,2} ;;
    proxy) echo oncegate+gateway ${baseline:+baseline+gateway} nginx hyper-proxy hyper upstream ;;
    floor) echo {nginx,hyper-proxy}+cores=1 oncegate+gateway+nodes=1+cores=1 ${baseline:+baseline+gateway+nodes=1+cores=1} ;;
    overload) echo oncegate+gateway+cores=1 ${baseline:+baseline+gateway+cores=1} ;;
    requests)
        echo oncegate+guide{,+nodes=1} ${baseline:+baseline+guide baseline+guide+nodes=1} \
            proxy-{nats,postgres-standby,etcd}
        ;;
    counters) echo oncegate ${baseline:+baseline} oncegate+gateway ${baseline:+baseline+gateway} ;;
    esac
}

default_cases() { # SUITE SERVER
    local single=claim:1,claim:16,claim:64,claim:256,cycle:64,replay:64,contend:64
    case $1/$2 in
    *+guide*) echo payment:16 ;;
    overload/*) echo overload:256 ;;
    floor/*) echo passthrough:64 ;;
    *+gateway*) echo passthrough:64,protected:64 ;;
    counters/*) echo cycle:64,claim:64 ;;
    */nginx* | */hyper* | */upstream) echo passthrough:64 ;;
    peers/oncegate* | peers/baseline* | peers/redis) echo "$single,batch:8,batch:256" ;;
    peers/postgres-*) echo "${single%,replay*}" ;;
    peers/*) echo "$single" ;;
    responses/*) echo cycle:64,replay:64 ;;
    disk/*) echo cold:64 ;;
    *) echo claim:64 ;;
    esac
}

build() { # DIRECTORY BINARY: prints the executable's path
    (cd "$1" && cargo build --release --locked --bin "$2" --message-format json-render-diagnostics) |
        jq -r '.executable // empty'
}

on_rig() { PYTHONPATH=$here python3 -B "$here/servers/oncegate.py" "$@"; }

binary_of() { # SERVER
    if [[ $1 == baseline* ]]; then echo "$baseline"; else echo "${ONCEGATE_BIN:-}"; fi
}

check_oncegate() { # SERVER
    local binary
    binary=$(binary_of "$1")
    [[ $1 != baseline* || -n $binary ]] || fail "server '$1' needs --baseline FILE"
    on_rig --servers "$1" ${binary:+"--binary=$binary"} || exit
    [[ $1 != *+gateway* && $1 != *+guide* ]] || check_peer upstream

    if [[ -z $binary ]]; then
        echo "oncegate: commit $(git -C "$root" describe --always --dirty)"
    else
        echo "${1%%+*}: binary with SHA-256 $(sha256sum <"$binary" | cut -c -12)"
    fi
}

# Fails if a server is unknown or not installed, and prints its version otherwise.
check_server() {
    case $1 in
    oncegate | baseline | oncegate+* | baseline+*) check_oncegate "$1" ;;
    *) check_peer "$1" ;;
    esac
}

measure() { # SUITE SERVER: prints a result for each case
    local profiles='' load=("$peerbench" load --suite "$1" --server "$2"
        --seconds "$seconds" --warm-up "$warm_up" --batch-size "$batch_size" --replay-keys "$replay_keys")
    [[ $1 == requests ]] || load+=(--cases "${cases:-$(default_cases "$1" "$2")}")
    [[ $1 != responses ]] || load+=("--responses=$out/responses.jsonl")
    [[ $1 != counters ]] || profiles=$out/profiles/$2

    if [[ $2 =~ ^(oncegate|baseline) ]]; then
        on_rig --servers "$2" --binary "$(binary_of "$2")" ${profiles:+"--profiles=$profiles"} -- "${load[@]}"
    else
        [[ -z $profiles ]] || fail "the counters suite cannot measure $2"
        local name=${2%+cores=1}
        begin_server
        [[ $name == "$2" ]] || reserve_core
        name=${name//-/_}
        if [[ $name == proxy_* ]]; then start_proxies_on "${name#proxy_}"; else "start_$name"; fi
        local IFS=,
        "${on_other_cores[@]}" "${load[@]}" --driver "$driver" --endpoints "${endpoints[*]}" --pids "${node_pids[*]}" \
            ${records:+"--records=$records"}
        stop_server
    fi

    # Flush the deletion of the server's files now, or it would delay the next server's fsyncs.
    sync -f "${TMPDIR:-/tmp}"
}

for tool in curl jq python3; do require "$tool" "$tool"; done
require ss iproute2
[[ ${suites[*]} != *counters* ]] || require valgrind valgrind
# The overload case opens 4,096 connections.
ulimit -n "$(ulimit -Hn)"
require "${PROTOC:-protoc}" "protobuf-compiler and libprotobuf-dev"
selected=$(for suite in "${suites[@]}"; do suite_servers "$suite"; done)
versions=$(for server in $selected; do check_server "$server"; done | sort -u)
if [[ $selected == *oncegate* && -z ${ONCEGATE_BIN:-} ]]; then
    ONCEGATE_BIN=$(build "$root" oncegate)
fi
peerbench=$(build "$here" peerbench) floor=$(build "$here" floor)

mkdir -p "$out"
if [[ ${suites[*]} == *responses* ]]; then
    python3 -B "$here/cases/footprint/responses.py" ${responses:+"$responses"} >"$out/responses.jsonl"
fi
cat >>"$out/environment.txt" <<END
$(date -u +%F): ${suites[*]}; $runs runs of $seconds s after $warm_up s of warm-up
$(nproc) cores, $(lscpu | sed -n 's/^Model name: *//p'), $(uname -sr), data on $(df --output=fstype "${TMPDIR:-/tmp}" | tail -n 1)
$versions
END
if [[ ${suites[*]} == requests ]]; then
    alternate requests >>"$out/results.jsonl"
else
    for ((run = 0; run < runs; run++)); do
        for suite in "${suites[@]}"; do
            read -ra order <<<"$(suite_servers "$suite")"
            for turn in "${!order[@]}"; do
                server=${order[(turn + run) % ${#order[@]}]}
                echo "[$SECONDS s] run $((run + 1))/$runs, $suite: $server" >&2
                measure "$suite" "$server" >>"$out/results.jsonl"
            done
        done
    done
fi
echo "[$SECONDS s] results are in $out" >&2
python3 "$here/report" "$out"
