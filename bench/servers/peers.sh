# The servers that oncegate is compared with. Sourced by run.sh; see process.sh.

nats_server=${NATS_SERVER:-nats-server}
postgres_bin=${POSTGRES_BIN:-$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)}

check_peer() {
    case $1 in
    etcd) require etcd etcd-server && etcd --version | sed -n 1p ;;
    nats)
        require "$nats_server" "NATS 2.10 or later"
        "$nats_server" --version | grep -Ev 'v(1|2\.[0-9])\.' ||
            fail "$nats_server is older than 2.10; run 'bench/install.sh nats' or set NATS_SERVER"
        ;;
    redis) require redis-server redis-server && redis-server --version | cut -d ' ' -f 1-3 ;;
    postgres | postgres-standby | postgres-quorum)
        require "$postgres_bin/postgres" postgresql && "$postgres_bin/postgres" --version
        ;;
    proxy-nats | proxy-etcd | proxy-postgres*) check_peer "${1#proxy-}" && check_peer upstream ;;
    hyper) ;;
    nginx | nginx+cores=1 | hyper-proxy | hyper-proxy+cores=1 | upstream)
        require nginx nginx-light && nginx -v 2>&1
        ;;
    *) fail "unknown server '$1'; see bench/README.md" ;;
    esac
}

start_etcd() {
    local node
    driver=etcd
    for node in 1 2 3; do
        local client_url peer_url
        client_url=http://$(address "$node") peer_url=http://$(address $((10 + node)))
        launch_node "etcd$node" KILL etcd --name "n$node" --data-dir "$work/etcd$node" \
            --listen-client-urls "$client_url" --advertise-client-urls "$client_url" \
            --listen-peer-urls "$peer_url" --initial-advertise-peer-urls "$peer_url" \
            --initial-cluster "n1=http://$(address 11),n2=http://$(address 12),n3=http://$(address 13)" \
            --quota-backend-bytes 8589934592 --log-level warn
        endpoints+=("$(address "$node")")
    done
}

start_nats() {
    local node
    driver=nats
    records=$work/nats1/jetstream/\$G
    for node in 1 2 3; do
        cat >"$work/nats$node.conf" <<END
server_name: n$node
listen: $(address "$node")
cluster {
  name: claims
  listen: $(address $((10 + node)))
  routes: [nats://$(address 11), nats://$(address 12), nats://$(address 13)]
}
jetstream {
  store_dir: "$work/nats$node"
  sync_interval: always
}
END
        launch_node "nats$node" KILL "$nats_server" -c "$work/nats$node.conf"
        endpoints+=("$(address "$node")")
    done
    # A request sent before the election gets no response and would have to time out.
    wait_until "a JetStream leader" grep -q 'metadata leader' "$work"/nats{1,2,3}.log
}

start_redis() {
    launch_node redis TERM redis-server --bind 127.0.0.1 --port $((port + 1)) --dir "$work" --save '' \
        --appendonly yes --appendfsync always
    driver=redis endpoints=("$(address 1)")
}

# PostgreSQL refuses to run as root.
as_postgres=()
((EUID != 0)) || as_postgres=(setpriv --reuid postgres --regid postgres --init-groups)
primary=(-h 127.0.0.1 -p $((port + 1)) -U postgres)

sql() { "$postgres_bin/psql" -XqAt "${primary[@]}" -c "$1"; }

launch_postgres() { # NODE
    launch_node "postgres$1" QUIT "${as_postgres[@]}" "$postgres_bin/postgres" -D "$work/postgres$1" \
        -p $((port + $1)) -k "$work" -c listen_addresses=127.0.0.1 -c max_connections=600 -c synchronous_commit=on
}

start_postgres() {
    ((EUID != 0)) || chown postgres "$work"
    "${as_postgres[@]}" "$postgres_bin/initdb" -D "$work/postgres1" -U postgres -A trust >"$work/initdb.log" 2>&1
    launch_postgres 1
    wait_until PostgreSQL sql "SELECT 1"
    records=$work/postgres1/base
    driver=postgres endpoints=("$(address 1)")
}

has_standbys() { [[ $(sql "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'") == "$1" ]]; }

start_postgres_with_standbys() { # COUNT: a commit waits for any one of them
    local node
    start_postgres
    for ((node = 2; node <= $1 + 1; node++)); do
        "${as_postgres[@]}" "$postgres_bin/pg_basebackup" "${primary[@]}" -R -c fast -D "$work/postgres$node" \
            >"$work/basebackup.log" 2>&1
        launch_postgres "$node"
    done
    sql "ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'"
    sql "SELECT pg_reload_conf()" >/dev/null
    wait_until "the standbys" has_standbys "$1"
}

start_postgres_standby() { start_postgres_with_standbys 1; }

start_postgres_quorum() { start_postgres_with_standbys 2; }

upstream_address=$(address 20) proxy_address=$(address 21)

launch_nginx() { # NAME ADDRESS WORKERS DIRECTIVES [COMMAND_PREFIX...]
    cat >"$work/$1.conf" <<END
daemon off;
pid $1.pid;
worker_processes $3;
events { worker_connections 4096; }
http {
  access_log off;
  $(printf '%s_temp_path temp; ' client_body proxy fastcgi uwsgi scgi)
  keepalive_requests 1000000000;
  upstream api { server $upstream_address; keepalive 1024; keepalive_requests 1000000000; }
  server { listen $2 reuseport; location / { $4 } }
}
END
    launch "$1" TERM "${@:5}" nginx -e stderr -p "$work" -c "$work/$1.conf"
    wait_until "$1" curl -fsS --noproxy '*' --max-time 5 "http://$2/"
}

launch_upstream() {
    launch_nginx upstream "$upstream_address" 1 "default_type application/json; return 201 '{\"id\":1}';" \
        "${on_other_cores[@]}"
}

start_upstream() {
    launch_upstream
    driver=http endpoints=("$upstream_address") node_pids=($!)
}

start_nginx() {
    launch_upstream
    launch_nginx nginx "$proxy_address" "$("${on_own_core[@]}" nproc)" \
        'proxy_pass http://api; proxy_http_version 1.1; proxy_set_header Connection "";' "${on_own_core[@]}"
    driver=http endpoints=("$proxy_address") node_pids=($!)
}

start_hyper() { # [UPSTREAM]
    launch_node hyper KILL "${on_own_core[@]}" "$floor" "$proxy_address" "$@"
    driver=http endpoints=("$proxy_address")
}

start_hyper_proxy() {
    launch_upstream
    start_hyper "$upstream_address"
}

start_proxies_on() { # STORE: three proxies, each with one thread
    local node body store_endpoints proxies=()
    "start_$1"
    store_endpoints=$(IFS=, && echo "${endpoints[*]}")
    body=$(jq -c . "$here/servers/payment.json")
    launch_nginx upstream "$upstream_address" 1 "default_type application/json; return 201 '$body';"

    for node in 0 1 2; do
        proxies+=("$(address $((17 + node)))")
        launch_node "proxy$node" KILL env TOKIO_WORKER_THREADS=1 "$peerbench" rival \
            --driver "$driver" --endpoints "$store_endpoints" --node "$node" \
            --listen "${proxies[node]}" --upstream "$upstream_address"
        wait_until "proxy $node" is_listening $((port + 17 + node))
    done
    driver=payments records='' endpoints=("${proxies[@]}")
}

is_listening() { [[ -n $(ss -Hltn "sport = :$1") ]]; }
