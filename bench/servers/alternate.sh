# Runs a suite with all its servers up at once. Sourced by run.sh.
#
# Each server has its own load generator, which waits for a case and answers with its result.

pipes='' to_load=() from_load=()

keep_running() { # SUITE SERVER INDEX
    port=$((port + 22 * $3))
    # shellcheck source=/dev/null # Its addresses depend on the port.
    source "$here/servers/peers.sh"
    trap on_exit EXIT
    trap 'exit 130' HUP TERM
    # The rig gives oncegate and its load this priority.
    renice --priority -10 --pid "$BASHPID" >/dev/null 2>&1 || true
    measure "$1" "$2"
}

# A load generator ends at the end of its input, and its server then stops.
end_loads() {
    local pipe
    for pipe in "${to_load[@]}"; do exec {pipe}>&-; done
    wait
    rm -r "$pipes"
}

start_load() { # SUITE SERVER INDEX
    local pipe
    mkfifo "$pipes/$3".{in,out}
    (
        for pipe in "${to_load[@]}"; do exec {pipe}>&-; done
        keep_running "$@"
    ) <"$pipes/$3.in" >"$pipes/$3.out" &
    exec {pipe}>"$pipes/$3.in"
    to_load+=("$pipe")
    exec {pipe}<"$pipes/$3.out"
    from_load+=("$pipe")
}

alternate() { # SUITE: prints a result for each slice
    local names index case round rows row
    read -ra names <<<"$(suite_servers "$1")"
    ((port + 22 * ${#names[@]} <= 65536)) || fail "each server needs 22 ports; lower --port"
    pipes=$(mktemp -d -t peerbench-XXXXXX)
    trap end_loads EXIT

    for index in "${!names[@]}"; do start_load "$1" "${names[index]}" "$index"; done
    for index in "${!names[@]}"; do
        read -r -u "${from_load[index]}" || fail "${names[index]} did not start"
    done

    # The compactions after large responses would disturb other cases, so those come last.
    local all=${cases:-payment:64,payment:1,retry:64,keyless:64,large:64}
    for case in ${all//,/ }; do
        for ((round = 1; round <= runs; round++)); do
            echo "[$SECONDS s] $case, run $round/$runs" >&2
            rows=()
            for index in $(shuf -e "${!names[@]}"); do
                [[ ${names[index]} != proxy-* || $case == payment:* ]] || continue
                echo "$case" >&"${to_load[index]}"
                read -r -u "${from_load[index]}" row || fail "${names[index]} has failed"
                rows[index]=$row
            done
            ((${#rows[@]} == 0)) || printf '%s\n' "${rows[@]}"
        done
    done

    trap on_exit EXIT
    end_loads
}
