#!/usr/bin/env bash
# Creates secrets/ for compose.yaml: certificates, keys, an admin token, an API key and a policy.
# It also adds this host's settings to .env. A second run only adds the settings that are missing.
set -euo pipefail
cd "$(dirname "$0")"
umask 077

set_default() { # NAME VALUE
    grep -qs "^$1=" .env && return
    # An editor may have left the last line unfinished.
    [[ ! -s .env || -z $(tail -c 1 .env) ]] || echo >>.env
    echo "$1=$2" >>.env
}

set_default SECRETS_GID "$(id -g)"
# A rootless engine shows your user and group to its containers as 0.
if grep -qx SECRETS_GID=0 .env; then
    set_default ADMIN_USER 0:0
else
    set_default ADMIN_USER "$(id -u):$(id -g)"
fi

# A container does not start if it asks for more open files than its engine may grant.
open_files=$(ulimit -Hn)
if [[ $open_files != unlimited ]] && ((open_files < 65536)); then
    echo "this host allows $open_files open files, and production needs 65536; see OPEN_FILES in .env" >&2
    set_default OPEN_FILES "$open_files"
fi

if [[ -e secrets ]]; then
    for file in cluster.secret encryption.key policy.toml ca.pem node{1,2,3}.{pem,key}; do
        [[ ! -s secrets/$file ]] || continue
        echo "$PWD/secrets/$file is missing or empty; restore it, or delete secrets if no cluster has used it" >&2
        exit 1
    done
    echo "$PWD/secrets is kept, as the volumes need its keys; to start over, delete it and them" >&2
    exit
fi
set_default SHARDS 3

# A failed run must leave nothing that the next one would keep.
staging=$(mktemp -d "$PWD/secrets.XXXXXX")
trap 'rm -rf "$staging"' EXIT
cd "$staging"

for file in cluster.secret encryption.key admin.token api.key; do
    openssl rand -hex 32 >"$file"
done
../../certificate.sh --new-ca
for node in node1 node2 node3; do
    ../../certificate.sh "$node" "$node" localhost
done
digest() { tr -d '\n' <"$1" | openssl dgst -sha256 -r | cut -d ' ' -f 1; }
cat >policy.toml <<EOF
[[admin]]
name = "ops"
role = "operator"
token_sha256 = "$(digest admin.token)"

[[tenant]]
name = "acme"
credentials = [{ name = "web", api_key_sha256 = "$(digest api.key)", use = ["gateway"] }]
EOF

# Compose mounts secrets with their owner and mode, so the containers read them through your group.
chmod g+r cluster.secret encryption.key policy.toml ca.pem node?.pem node?.key
mv "$staging" ../secrets
