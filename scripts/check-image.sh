#!/usr/bin/env bash
# Builds the container image with buildah, and runs its default command in front of a counting API.
# A payment must execute once, also when a new container takes over the volume after a kill.
#
# usage: scripts/check-image.sh [BINARY [BUILDAH_BUILD_OPTION...]]     (as root)
#   BINARY  replaces the stage that compiles, as in a release
# Environment: BUILDAH_ISOLATION=chroot and STORAGE_DRIVER=vfs need no container runtime.
#              NOTICES names the output of packaging/notices.py, if you have it.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
work=$(mktemp -d) image=localhost/oncegate-check-$$ container='' server='' api=''
port=$((20000 + RANDOM % 10000))

stop() {
    [[ -z $server ]] || { kill -KILL "$server" && wait "$server"; } 2>/dev/null || true
    [[ -z $container ]] || buildah rm "$container" >/dev/null
}
trap 'stop; [[ -z $api ]] || kill "$api"; buildah rmi "$image" >/dev/null || true; rm -rf "$work"' EXIT

options=()
if (($#)); then
    install -D "$1" "$work/build/src/target/optimized/dist/oncegate"
    if [[ -n ${NOTICES-} ]]; then cat "$NOTICES"; else "$root/packaging/notices.py"; fi \
        >"$work/build/src/THIRD-PARTY-NOTICES"
    options=(--build-context "build=$work/build" "${@:2}")
fi
buildah build "${options[@]}" --file "$root/deploy/Containerfile" --tag "$image" "$root"
mapfile -t command < <(buildah inspect --type image "$image" | jq -r '.OCIv1.config | .Entrypoint + .Cmd | .[]')

cd "$work"
mkdir config data
(umask 077 && openssl rand -hex 32 >config/cluster.secret)
printf '[auth.passthrough]\ntenant = "shop"\ncredentials = "stable"\n' >config/policy.toml
cat >config/oncegate.toml <<END
node = { id = 1, data_dir = "/var/lib/oncegate/data", peer_listen = "127.0.0.1:$((port + 1))" }
api = { listen = "127.0.0.1:$((port + 2))" }
gateway = { listen = "127.0.0.1:$port", upstream = "http://127.0.0.1:$((port + 3))" }
[cluster]
name = "check"
secret_file = "cluster.secret"
policy = "policy.toml"
peers = [{ id = 1, addr = "127.0.0.1:$((port + 1))" }]
END
chown -R 65532:65532 config data

python3 - $((port + 3)) 2>requests <<'END' &
import http.server, sys
class Api(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response(204)
        self.end_headers()
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Api).serve_forever()
END
api=$!

patient_curl=(curl --silent --fail --noproxy '*' --retry 60 --retry-delay 1 --retry-connrefused)
start() {
    container=$(buildah from --pull-never "$image")
    # Killing unshare kills everything in its namespace, whichever isolation buildah uses.
    unshare --pid --fork --kill-child --mount-proc buildah run --network host \
        --volume "$work/config:/etc/oncegate:ro" --volume "$work/data:/var/lib/oncegate" \
        "$container" -- "${command[@]}" &
    server=$!
    "${patient_curl[@]}" "http://127.0.0.1:$((port + 2))/readyz" >/dev/null
}

pay() { # EXPECTED
    "${patient_curl[@]}" --include --request POST "http://127.0.0.1:$port/payments" \
        --header 'Authorization: Bearer alice' --header 'Idempotency-Key: 1' | grep "$1" ||
        { echo "the response lacks '$1'" >&2 && exit 1; }
}

start
pay 'HTTP/1.1 204'
pay 'idempotent-replayed: true'
stop
start
pay 'idempotent-replayed: true'
[[ $(grep -c POST requests) == 1 ]] || { echo "the payment executed again" >&2 && exit 1; }
echo "ok: the payment executed once"
