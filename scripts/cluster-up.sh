#!/usr/bin/env bash
# Starts a cluster on loopback, three nodes in three regions unless told otherwise, and waits until it is ready. Log lines say of
# which node they are.
#
# usage: scripts/cluster-up.sh [--dir DIR] [--upstream URL] [--port PORT] [--policy FILE]
#   --dir DIR       where configuration, data and logs go             [.oncegate/cluster]
#   --upstream URL  the API behind the gateways, or its replicas with commas; none: the claims API only.
#                   {region} stands for a node's region, from 1, as in http://127.0.0.1:300{region}
#   --health-check PATH  where the gateways check that API, with a timeout of one second
#   --backup-replica  gives each region the next region's API as its upstream_backup
#   --balancer nginx|haproxy  puts that load balancer in each of three regions, on PORT + 801 and on, and a global HAProxy on
#                   PORT + 800. The nodes then serve TLS, with the certificate authority DIR/tls/ca.pem
#   --port PORT     the nodes use PORT + 1 and on, + 101 and on, and + 201 and on   [7100]
#   --nodes N       first members of a new cluster: 1, 3 or 5          [3]
#   --regions N     regions that they are spread over, 1 to 5          [3]
#   --shards N      shards of a new cluster                            [16]
#   --round-trips TIMES  between the regions 1-2, 1-3, 2-3, 1-4 and so on: 80ms,120ms,200ms. scripts/link.py can then cut, slow
#                   or narrow each link; needs Python 3.10
#   --delay TIME    the same with one distance for all regions, one way: 40ms
#   --policy FILE   the policy; none: a tenant `dev` whose API key is in DIR/api.key.
#                   A policy without an admin gets one, whose token is in DIR/admin.token
#   --clocks        under clocks that scripts/clock.sh can turn; needs libfaketime
#   --netns         in networks of their own, for scripts/partition.sh; needs root. An upstream must listen on 10.77.0.254
#   --disks         with a file system of its own for each node, for scripts/powercut.sh; needs root
# Environment: ONCEGATE_BIN names the binary; otherwise a release build is made.
#
# Stop it with scripts/cluster-down.sh; what it stored stays in DIR for the next start. Without other options than --dir, the
# script repeats its previous ones with the same binary, which brings a killed node back.
set -euo pipefail

here=$(cd "$(dirname "$0")/.." && pwd)
dir=.oncegate/cluster upstream='' port=7100 policy='' shards=16 clocks='' disks='' netns='' nodes='' regions=3 delay='' round_trips=''
balancer='' health_check='' backup_replica=''
[[ ${1-} != --dir ]] || { dir=$2 && shift 2; }
if (($# == 0)) && [[ -s $dir/options ]]; then
    while IFS= read -r option; do set -- "$@" "$option"; done <"$dir/options"
    [[ -n ${ONCEGATE_BIN-} || ! -s $dir/binary ]] || ONCEGATE_BIN=$(<"$dir/binary")
fi
while (($#)); do
    case $1 in
    --dir) dir=$2 && shift 2 ;;
    --upstream) upstream=$2 && shift 2 ;;
    --health-check) health_check=$2 && shift 2 ;;
    --backup-replica) backup_replica=yes && shift ;;
    --balancer) balancer=$2 && shift 2 ;;
    --port) port=$2 && shift 2 ;;
    --policy) policy=$2 && shift 2 ;;
    --nodes) nodes=$2 && shift 2 ;;
    --regions) regions=$2 && shift 2 ;;
    --shards) shards=$2 && shift 2 ;;
    --delay) delay=$2 && shift 2 ;;
    --round-trips) round_trips=$2 && shift 2 ;;
    --clocks) clocks=yes && shift ;;
    --disks) disks=yes && shift ;;
    --netns) netns=yes && shift ;;
    *) sed -n '2,28p' "$0" | cut -c3- >&2 && exit 2 ;;
    esac
done
[[ ${nodes:-3} == [135] && $regions == [1-5] ]] || { echo "--nodes is 1, 3 or 5, and --regions 1 to 5" >&2 && exit 2; }
[[ $balancer =~ ^(nginx|haproxy|)$ ]] || { echo "--balancer is nginx or haproxy" >&2 && exit 2; }
for program in ${balancer:+"$balancer" haproxy}; do
    PATH=$PATH:/usr/sbin command -v "$program" >/dev/null || { echo "--balancer $balancer needs $program" >&2 && exit 1; }
done

bin=${ONCEGATE_BIN:-}
if [[ -z $bin ]]; then
    cargo build --release --manifest-path "$here/Cargo.toml"
    bin=${CARGO_TARGET_DIR:-$here/target}/release/oncegate
elif ! command -v "$bin" >/dev/null; then
    echo "$bin is not a program; set ONCEGATE_BIN to oncegate's binary" >&2 && exit 1
fi

mkdir -p "$dir"
dir=$(cd "$dir" && pwd)
# A cluster that comes back has the nodes and regions that it was begun with.
if [[ -n $backup_replica && ($upstream != *'{region}'* || $regions == 1) ]]; then
    echo "--backup-replica needs several regions, and {region} in --upstream" >&2 && exit 2
fi
if [[ -n $balancer && (-z $upstream || -n $netns || $regions != 3 || $nodes == 1) ]]; then
    echo "--balancer needs --upstream and nodes in three regions, and does not go with --netns" >&2 && exit 2
fi
[[ -s $dir/nodes ]] || echo "${nodes:-3} $regions" >"$dir/nodes"
read -r nodes regions <"$dir/nodes"
printf '%s\n' --upstream "$upstream" --port "$port" --policy "${policy:+$(realpath "$policy")}" --shards "$shards" \
    --delay "$delay" --round-trips "$round_trips" --health-check "$health_check" --balancer "$balancer" \
    ${backup_replica:+--backup-replica} >"$dir/options"
# The next start may be in another directory. An empty file stands for the release build.
: >"$dir/binary"
[[ -z ${ONCEGATE_BIN-} ]] || realpath "$(command -v "$bin")" >"$dir/binary"
names=(eu-west us-east ap-south sa-east af-south)
region() { echo "${names[($1 - 1) % regions]}"; }

create_secret() { [[ -s $dir/$1 ]] || (umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >"$dir/$1"); }
create_secret cluster.secret
if [[ -z $policy ]]; then
    policy=$dir/policy.toml
    create_secret api.key
    create_secret admin.token
    cat >"$policy" <<END
[[tenant]]
name = "dev"
credentials = [{ name = "dev", api_key_sha256 = "$(sha256sum <"$dir/api.key" | cut -d' ' -f1)", use = ["gateway", "claims"] }]

[[admin]]
name = "dev-admin"
token_sha256 = "$(sha256sum <"$dir/admin.token" | cut -d' ' -f1)"
role = "operator"
END
elif [[ ! -d $dir/data ]]; then
    # `cluster init` adds an admin to a new cluster's policy that has none.
    rm -rf "$dir/init" "$dir/admin.token" "$dir/policy-with-admin.toml"
    token=$("$bin" cluster init local --node 127.0.0.1:1=local --policy "$policy" --dir "$dir/init" --json |
        sed -n 's/.*"admin_token": *"\([^"]*\)".*/\1/p')
    if [[ -n $token ]]; then
        (umask 077 && echo "$token" >"$dir/admin.token")
        # The copy must find the files that the policy names beside itself.
        folder=$(cd "$(dirname "$policy")" && pwd | sed 's/[&|\\]/\\&/g')
        sed -E "s|((ca\|jwks)_file[\"']? *= *[\"'])([^/])|\1$folder/\3|g" "$dir/init/policy.toml" >"$dir/policy-with-admin.toml"
    fi
    rm -rf "$dir/init"
fi
[[ ! -s $dir/policy-with-admin.toml ]] || policy=$dir/policy-with-admin.toml
# Stored requests need a key.
if grep -q '^[^#]*resume_for' "$policy"; then create_secret encryption.key; fi

# The shipped load balancers reach the gateways over TLS, with the certificates of `cluster init --folders`.
scheme=http trust=()
if [[ -n $balancer ]]; then
    scheme=https trust=(--cacert "$dir/tls/ca.pem") members=()
    for ((node = 1; node <= nodes; node++)); do members+=(--node "127.0.0.1:$((port + node))=$(region $node)"); done
    [[ -d $dir/tls ]] || "$bin" cluster init local --folders "${members[@]}" --dir "$dir/tls" >/dev/null
fi

# Whether a process runs; one that has ended and was not waited for yet does not.
runs() { kill -0 "$1" 2>/dev/null && ! grep -qs '^State:[[:space:]]*Z' "/proc/$1/status"; }

# A node that comes back finds what its cluster was begun with.
[[ ! -e $dir/netns ]] || netns=yes
[[ ! -d $dir/disks ]] || disks=yes
[[ ! -e $dir/1.clock ]] || clocks=yes

pairs=$((regions * (regions - 1) / 2)) distances=()
if [[ -n $round_trips ]]; then
    read -ra distances <<<"--round-trips ${round_trips//,/ }"
    [[ -z $delay ]] || { echo "--delay and --round-trips do not go together" >&2 && exit 2; }
    ((${#distances[@]} == pairs + 1)) || { echo "$regions regions need $pairs round trips" >&2 && exit 2; }
elif [[ -n $delay ]] && ((pairs > 0)); then
    distances=(--delays)
    for ((pair = 0; pair < pairs; pair++)); do distances+=("$delay"); done
fi
links_run() { [[ -s $dir/links ]] && runs "$(<"$dir/links")"; }

[[ -z $netns ]] || "$here/scripts/netns.sh" up --dir "$dir"
address() { [[ -n $netns ]] && echo "10.77.0.$1" || echo 127.0.0.1; }
[[ -z $disks ]] || "$here/scripts/disk.sh" up all --dir "$dir"
faketime=''
if [[ -n $clocks ]]; then
    for faketime in /usr/lib/*/faketime/libfaketimeMT.so.1 /usr/lib/faketime/libfaketimeMT.so.1; do
        [[ ! -e $faketime ]] || break
    done
    [[ -e $faketime ]] || { echo "libfaketime is not installed" >&2 && exit 1; }
fi

# The address from which a node's traffic leaves a link. scripts/partition.sh tells the nodes apart by it.
stand_in() { [[ -n $netns ]] && echo "10.77.0.$((8 + $1))" || echo 127.0.0.1; }

# Where one node finds another: behind a link if they are in different regions and regions are apart.
found_at() {
    if [[ -z $has_links || $(region "$2") == "$(region "$1")" ]]; then
        echo "$(address "$2"):$((port + $2))"
    else
        echo "$(stand_in "$2"):$((port + 200 + 100 * $1 + $2))"
    fi
}
has_links=yes
if links_run; then
    ((${#distances[@]} == 0)) || echo "the links run already, and keep their round trips"
elif ((${#distances[@]} == 0)); then
    has_links=''
else
    ways=()
    for ((from = 1; from <= nodes; from++)); do
        for ((to = 1; to <= nodes; to++)); do
            [[ $(region $to) != "$(region $from)" ]] || continue
            ends=$(((from - 1) % regions + 1)),$(((to - 1) % regions + 1))
            ways+=("$ends,$(found_at $from $to),$(address $to):$((port + to)),$(stand_in $from)")
        done
    done
    # A region's load balancer falls back to the gateway of the next region.
    for from in ${balancer:+1 2 3}; do
        to=$((from % 3 + 1))
        ways+=("$from,$to,127.0.0.1:$((port + 810 + from)),127.0.0.1:$((port + 200 + to)),127.0.0.1"
            "$from,$to,127.0.0.1:$((port + 820 + from)),127.0.0.1:$((port + 100 + to)),127.0.0.1")
    done
    rm -f "$dir/links.sock"
    python3 -B "$here/scripts/link.py" serve --dir "$dir" "${distances[@]}" --ways "${ways[@]}" </dev/null >>"$dir/log" 2>&1 &
    echo $! >"$dir/links"
    disown
    until [[ -S $dir/links.sock ]]; do
        links_run || { echo "the links did not start: $(tail -n 1 "$dir/log")" >&2 && exit 1; }
        sleep 0.1
    done
fi

upstreams=\"${upstream//,/\", \"}\"
[[ $upstream != *,* ]] || upstreams=[$upstreams]
for ((node = 1; node <= nodes; node++)); do
    if [[ -s $dir/$node.pid ]] && runs "$(<"$dir/$node.pid")"; then
        echo "node $node runs already (process $(<"$dir/$node.pid"))"
        continue
    fi
    tls=${balancer:+"tls = { cert_file = \"tls/node-$node/node-$node.pem\", key_file = \"tls/node-$node/node-$node.key\" }"}
    own_upstreams=${upstreams//\{region\}/$(((node - 1) % regions + 1))}
    peers=''
    for ((peer = 1; peer <= nodes; peer++)); do
        peers+="{ id = $peer, addr = \"$(found_at $node $peer)\", region = \"$(region $peer)\" }, "
    done
    cat >"$dir/$node.toml" <<END
[cluster]
name = "local"
shards = $shards
secret_file = "cluster.secret"
peers = [$peers]

[node]
id = $node
data_dir = "data/$node"
peer_listen = "$(address $node):$((port + node))"

[api]
listen = "$(address $node):$((port + 100 + node))"
$tls
END
    if [[ -n $upstream ]]; then
        cat >>"$dir/$node.toml" <<END

[gateway]
listen = "$(address $node):$((port + 200 + node))"
upstream = $own_upstreams
$tls
END
        [[ -z $health_check ]] || echo "health_check = { path = \"$health_check\", timeout = \"1s\" }" >>"$dir/$node.toml"
        [[ -z $backup_replica ]] || echo "upstream_backup = ${upstreams//\{region\}/$((node % regions + 1))}" >>"$dir/$node.toml"
    fi
    [[ ! -s $dir/encryption.key ]] || printf '\n[encryption]\nkey_file = "encryption.key"\n' >>"$dir/$node.toml"
    # The process is started directly, so that its number is the node's own and signals reach it.
    under=()
    [[ -z $netns ]] || under=(nsenter "--net=/run/netns/oncegate-$node")
    if [[ -n $faketime ]]; then
        echo "+0 x1" >"$dir/$node.clock"
        under+=(env "LD_PRELOAD=$faketime" "FAKETIME_TIMESTAMP_FILE=$dir/$node.clock"
            FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1)
    fi
    "${under[@]}" "$bin" serve --config "$dir/$node.toml" --policy "$policy" \
        > >(sed -u "s/^/node $node | /" >>"$dir/log" 2>&1) 2>&1 </dev/null &
    echo $! >"$dir/$node.pid"
    disown
done

for ((node = 1; node <= nodes; node++)); do
    for ((try = 0; ; try++)); do
        curl --silent --fail --max-time 2 ${trust[@]+"${trust[@]}"} --output /dev/null \
            "$scheme://$(address $node):$((port + 100 + node))/readyz" && break
        if ! runs "$(<"$dir/$node.pid")" || ((try == 300)); then
            echo "node $node did not become ready; the end of $dir/log:" >&2
            tail -n 20 "$dir/log" >&2
            exit 1
        fi
        sleep 0.1
    done
    line="node $node ($(region $node)): claims API $scheme://$(address $node):$((port + 100 + node))"
    [[ -z $upstream ]] || line+=", gateway $scheme://$(address $node):$((port + 200 + node))"
    echo "$line"
done
[[ -z $balancer ]] || "$here/scripts/balancers.sh" "$balancer" "$dir" "$port" "$nodes" ${has_links:+linked}
[[ ! -s $dir/api.key ]] || echo "tenant dev: the API key is in $dir/api.key"
[[ ! -s $dir/admin.token ]] || echo "admin: the token is in $dir/admin.token"
[[ $policy != "$dir/policy-with-admin.toml" ]] || echo "policy: from now on, edit and apply $policy; your own file lacks that admin"
echo "logs: $dir/log"
