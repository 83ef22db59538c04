#!/usr/bin/env bash
# Starts a load balancer in each region of a local cluster, and a global HAProxy in front of them.
# scripts/cluster-up.sh --balancer calls it. They run the files of docs/gateways, in which only
# addresses, certificates and nginx's directories change.
#
# usage: scripts/balancers.sh nginx|haproxy DIR PORT NODES [linked]
#   linked  a region reaches the next one through scripts/link.py
set -euo pipefail
(($# >= 4)) || { sed -n '2,7p' "$0" | cut -c3- >&2 && exit 2; }
kind=$1 dir=$2 port=$3 nodes=$4 is_linked=${5-}
shipped=$(cd "$(dirname "$0")/../docs/gateways" && pwd)
PATH=$PATH:/usr/sbin

runs() { [[ -s $dir/$1.pid ]] && kill -0 "$(<"$dir/$1.pid")" 2>/dev/null; }
is_zombie() { grep -qs '^State:[[:space:]]*Z' "/proc/$(<"$dir/$1.pid")/status"; }

# Runs a command in the folder of a load balancer, unless that one is running.
start() {
    local name=$1
    if runs "$name" && ! is_zombie "$name"; then return; fi
    (cd "$dir/$name" && exec "${@:2}") </dev/null >>"$dir/$name/log" 2>&1 &
    echo $! >"$dir/$name.pid"
    disown
}

# Waits until a load balancer passes the probe, and prints its address.
wait_for() {
    local name=$1 url=http://127.0.0.1:$2 try
    for ((try = 0; try < 100; try++)); do
        if curl --silent --fail --max-time 2 --output /dev/null "$url/.well-known/oncegate/readyz/traffic"; then
            echo "$name: $url"
            return
        fi
        if ! runs "$name" || is_zombie "$name"; then
            echo "$name did not start: $(tail -n 5 "$dir/$name/log")" >&2
            exit 1
        fi
        sleep 0.1
    done
    echo "$name: $url, which fails its probe; is the region's API running?"
}

# Adds the edits that put a node in place of a documented gateway.
place() {
    local documented=$1 node=$2 gateway=$3 api=$4
    edits+=(-e "/$documented:/s/oncegate node-[0-9]/oncegate node-$node/"
        -e "/$documented:/s/port 7201/port $api/" -e "s/$documented:8080/127.0.0.1:$gateway/")
}

start_region() {
    local region=$1 name=balancer-$1 edits=()
    local own=127.0.0.1:$((port + 800 + region)) next=$((region % 3 + 1))

    # A region with one node lists it twice.
    local second=$((region + 3 <= nodes ? region + 3 : region))
    place 10.0.1.11 "$region" $((port + 200 + region)) $((port + 100 + region))
    place 10.0.1.12 "$second" $((port + 200 + second)) $((port + 100 + second))
    if [[ -n $is_linked ]]; then
        place 10.0.2.11 "$next" $((port + 810 + region)) $((port + 820 + region))
    else
        place 10.0.2.11 "$next" $((port + 200 + next)) $((port + 100 + next))
    fi
    edits+=(-e 's|/etc/ssl/oncegate-ca.pem|../tls/ca.pem|')

    mkdir -p "$dir/$name"
    if [[ $kind == haproxy ]]; then
        sed "${edits[@]}" -e "s/0.0.0.0:8000/$own/" "$shipped/haproxy.cfg" >"$dir/$name/haproxy.cfg"
        start "$name" haproxy -db -f haproxy.cfg
        return
    fi

    # Without privileges, nginx cannot write to the system's directories.
    local paths
    paths="access_log off;$(printf ' %s_temp_path buffers;' client_body proxy fastcgi uwsgi scgi)"
    sed "${edits[@]}" -e "s/listen 8000/listen $own/" -e 's|/run/nginx.pid|pid|' \
        -e "s/^http {/http { $paths/" "$shipped/nginx.conf" >"$dir/$name/nginx.conf"
    start "$name" nginx -e stderr -p . -c nginx.conf -g 'daemon off; master_process off;'
}

start_global() {
    local region edits=(-e "s/0.0.0.0:8000/127.0.0.1:$((port + 800))/")
    for region in 1 2 3; do
        edits+=(-e "s/10.0.$region.10:8000/127.0.0.1:$((port + 800 + region))/")
    done
    mkdir -p "$dir/balancer-global"
    sed "${edits[@]}" "$shipped/global-haproxy.cfg" >"$dir/balancer-global/haproxy.cfg"
    start balancer-global haproxy -db -f haproxy.cfg
}

for region in 1 2 3; do start_region $region; done
for region in 1 2 3; do wait_for balancer-$region $((port + 800 + region)); done
start_global
wait_for balancer-global $((port + 800))
