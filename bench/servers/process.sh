# Starts and stops server processes. Sourced by run.sh.
#
# A start_NAME function runs between begin_server and stop_server. It keeps its files in $work and
# sets driver, endpoints, node_pids and optionally records (one node's directory).
# Node N listens on $port + N for clients and on $port + 10 + N for its peers.

work='' started=()

require() { # PROGRAM PACKAGE
    command -v "$1" >/dev/null || fail "$1 not found; install $2 or run bench/install.sh"
}

address() { echo "127.0.0.1:$((port + $1))"; }

begin_server() {
    # Never send load to a server that this script did not start.
    [[ -z $(ss -Hltn "sport >= :$port and sport <= :$((port + 21))") ]] ||
        fail "a port from $port to $((port + 21)) is in use; choose another range with --port"
    work=$(mktemp -d -t peerbench-XXXXXX)
    driver='' records='' endpoints=() node_pids=() on_own_core=() on_other_cores=()
}

# Sets the command prefixes with which a proxy gets the first core, and its upstream and its load the others.
reserve_core() {
    local IFS=, cores
    mapfile -t cores < <(python3 -c 'import os; print(*sorted(os.sched_getaffinity(0)), sep="\n")')
    ((${#cores[@]} > 1)) || fail "+cores=1 needs a second core for the load generator"
    on_own_core=(taskset -c "${cores[0]}") on_other_cores=(taskset -c "${cores[*]:1}")
}

# Linux shares the processors between sessions first, so each process gets its own, as on the rig.
launch() { # NAME STOP_SIGNAL COMMAND...
    setsid "${@:3}" >"$work/$1.log" 2>&1 </dev/null &
    started+=("$2:$!")
}

# Like launch, and counts the process towards the server's cost.
launch_node() {
    launch "$@"
    node_pids+=($!)
}

wait_until() { # DESCRIPTION COMMAND...
    local process deadline=$((SECONDS + 120))
    until "${@:2}" >"$work/wait.log" 2>&1; do
        for process in "${started[@]}"; do
            kill -0 "${process#*:}" 2>/dev/null || fail "a server exited while waiting for $1"
        done
        ((SECONDS < deadline)) || fail "timed out waiting for $1"
        sleep 0.2
    done
}

stop_server() {
    local process
    {
        for process in "${started[@]}"; do kill -s "${process%:*}" "${process#*:}" || true; done
        for process in "${started[@]}"; do wait "${process#*:}" || true; done
    } 2>/dev/null
    rm -rf "$work"
    work='' started=()
}

on_exit() {
    local status=$?
    [[ -n $work ]] || return 0
    ((status == 130)) || tail -n 5 "$work"/*.log >&2 || true
    stop_server
}
trap on_exit EXIT
trap 'exit 130' HUP INT TERM
