# oncegate and its variants. Sourced by run.sh; see process.sh.

# Sets binary, nodes, shards, threads, cores and gateway from a name such as oncegate+nodes=5.
parse_variant() {
    local parts part
    IFS=+ read -ra parts <<<"$1"
    binary=${ONCEGATE_BIN:-} nodes=3 shards='' threads='' cores='' gateway=''
    if [[ ${parts[0]} == baseline ]]; then
        [[ -n $baseline ]] || fail "server '$1' needs --baseline FILE"
        binary=$baseline
    fi
    for part in "${parts[@]:1}"; do
        [[ $part =~ ^(gateway|nodes=[13-9]|(shards|threads|cores)=$integer)$ ]] ||
            fail "invalid '$part' in '$1'; use shards=N, nodes=N (1, or 3 to 9), threads=N, cores=N or gateway"
        printf -v "${part%=*}" %s "${part#*=}"
    done
}

check_oncegate() {
    parse_variant "$1"
    ((${cores:-1} <= $(nproc))) || fail "'$1' needs $cores cores, but this machine has $(nproc)"
    [[ -z $gateway ]] || check_peer upstream
    if [[ -z $binary ]]; then
        echo "oncegate: commit $(git -C "$root" describe --always --dirty)"
    else
        [[ -f $binary && -x $binary ]] || fail "'$binary' is not an executable; check ONCEGATE_BIN and --baseline"
        echo "${1%%+*}: binary with SHA-256 $(sha256sum <"$binary" | cut -c -12)"
    fi
}

write_node_config() { # NODE PEERS
    cat <<END
[cluster]
name = "bench"
secret_file = "secret"
peers = [$2]
shards = $shards

[node]
id = $1
data_dir = "node$1"
peer_listen = "$(address $((10 + $1)))"
${threads:+engine_threads = $threads}

[api]
listen = "$(address "$1")"
END
    if [[ -n $gateway && $1 == 1 ]]; then
        printf '[gateway]\nlisten = "%s"\nupstream = "http://%s"\n' "$proxy_address" "$upstream_address"
    fi
}

api() { # NODE PATH [CURL_OPTION...]
    curl -sS --fail-with-body --noproxy '*' --max-time 5 -H 'Authorization: Bearer peerbench-admin' \
        "${@:3}" "http://$(address "$1")$2"
}

# Succeeds once replicas and leaders have stopped moving. The balancer starts after 5 s without a
# change, so uneven leaders are final only if they outlast that.
cluster_is_stable() {
    local state now=${EPOCHREALTIME//[.,]/}
    state=$(api 1 /v1/admin/cluster | jq -er --argjson nodes "$nodes" '
        select([.nodes[] | select(.standing == "active" and .fit)] | length == $nodes)
        | select(all(.shards[]; .leader and (.moving_to | not)))
        | select(.feature_version | .active == .supported)
        | (if [.nodes[].leads] | max - min <= 1 then 1 else 7 end) as $seconds
        | "\($seconds) \([.shards[] | .leader, .replicas])"') || state=''
    [[ $state == "$last_state" ]] || last_state=$state last_change=$now
    [[ -n $state ]] && ((now - last_change >= ${state%% *} * 1000000))
}

initial_shards() { # NODES: prints the shard count that `cluster init` writes
    local node members=()
    for ((node = 1; node <= $1; node++)); do members+=(--node "$(address $((10 + node)))=region-$node"); done
    "$(realpath "$binary")" cluster init bench "${members[@]}" --dir "$work/init" >"$work/init.log"
    sed -n 's/^shards = //p' "$work/init/node-1.toml"
}

cpus() { # SLICE: lists some of the CPUs that this script may use
    python3 -c "import os; print(*sorted(os.sched_getaffinity(0))[$1], sep=',')"
}

# The cache sizes are fixed, so that the counts do not depend on the machine.
callgrind=(valgrind --tool=callgrind --instr-atstart=no --separate-threads=yes --compress-strings=no
    --collect-systime=yes --cache-sim=yes '--I1=32768,8,64' '--D1=32768,8,64' '--LL=1048576,16,64')

start_oncegate() { # SERVER PROFILES: with a directory for profiles, the nodes run under Callgrind
    parse_variant "$1"
    # A cluster forms with one, three or five members. The others join afterwards.
    local initial=$((nodes >= 5 ? 5 : nodes >= 3 ? 3 : 1))
    local node peers='' wrapper=() last_state='' last_change=0
    for ((node = 1; node <= initial; node++)); do
        # Callgrind is so slow that nodes in different regions would measure each other as distant.
        local region=region-$node
        [[ -z $2 ]] || region='region-1'
        peers+="{ id = $node, addr = \"$(address $((10 + node)))\", region = \"$region\" }, "
    done
    [[ -n $shards ]] || shards=$(initial_shards "$initial")
    if [[ -n $cores ]]; then
        wrapper=(taskset -c "$(cpus ":$cores")")
        ((cores == $(nproc))) || pin_load=(taskset -c "$(cpus "$cores:")")
    fi
    if [[ -n $2 ]]; then
        mkdir -p "$2"
        wrapper+=("${callgrind[@]}" "--callgrind-out-file=$2/%p")
    fi
    (umask 077 && head -c 32 /dev/urandom | base64 >"$work/secret")
    [[ -z $gateway ]] || launch_upstream
    for ((node = 1; node <= nodes; node++)); do
        write_node_config "$node" "$peers" >"$work/node$node.toml"
        launch_node "node$node" KILL "${wrapper[@]}" "$(realpath "$binary")" serve \
            --config "$work/node$node.toml" --policy "$here/policy.toml"
        endpoints+=("$(address "$node")")
    done
    wait_until "node 1" api 1 /readyz
    for ((node = initial + 1; node <= nodes; node++)); do
        api 1 /v1/admin/cluster/add-node -H 'Content-Type: application/json' >"$work/add-node.log" \
            -d "{\"id\": $node, \"addr\": \"$(address $((10 + node)))\", \"region\": \"region-$node\"}"
    done
    for ((node = 2; node <= nodes; node++)); do wait_until "node $node" api "$node" /readyz; done
    wait_until "stable shard placement" cluster_is_stable
    api 1 /v1/admin/cluster | jq -r '"  leaders \([.nodes[].leads]), replicas \([.nodes[].replicas])"' >&2
    records=$work/node1/records
    driver=oncegate metrics=("${endpoints[@]}")
    [[ -z $gateway ]] || driver=http endpoints=("$proxy_address")
}
