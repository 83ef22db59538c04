#!/bin/sh
# Runs `COMMAND dev` in an empty directory and sends the first request that it suggests. A retry must
# get the replay, also after a kill and a restart. This script runs on Alpine and macOS too.
#
# usage: scripts/release/check-dev.sh [--no-restart] COMMAND...
set -eu
restart=yes
[ "${1-}" != --no-restart ] || { restart='' && shift; }
[ $# -gt 0 ] || { echo "usage: $0 [--no-restart] COMMAND..." >&2 && exit 2; }
work=$(mktemp -d) pid=''
trap '[ -z "$pid" ] || { kill "$pid" && wait "$pid"; } || true; rm -rf "$work"' EXIT
cd "$work"

fail() {
    echo "$0: $*" >&2
    exit 1
}

start() { # COMMAND...
    rm -f log
    "$@" dev --listen localhost:0 --api localhost:0 >log &
    pid=$! deadline=$(($(date +%s) + 120))
    until request=$(grep -sm 1 '^curl ' log); do
        kill -0 "$pid" || fail "$1 dev exited"
        [ "$(date +%s)" -lt "$deadline" ] || fail "$1 dev did not start"
        sleep 0.2
    done
    # Each start suggests another key.
    request=$(printf %s "$request" | sed "s/Idempotency-Key: [^']*/Idempotency-Key: check/")
}

expect() { # TEXT
    sh -c "$request -sS --retry 5" | grep "$1" >/dev/null || fail "no '$1' from: $request"
}

start "$@"
expect 'HTTP/1.1 201'
expect 'idempotent-replayed: true'
if [ -n "$restart" ]; then
    kill -KILL "$pid"
    wait "$pid" 2>/dev/null || true
    start "$@"
    expect 'idempotent-replayed: true'
fi
kill "$pid"
wait "$pid"
pid=''
echo "ok: $1"
