#!/usr/bin/env bash
# Installs the servers and tools that run.sh needs.
#
# usage: bench/install.sh [packages] [nats]     (default: both)
#   packages  Debian packages; needs root. Debian may also start them as services, which run.sh does not use.
#   nats      Unpacks nats-server from Debian testing, without changing the system's packages or sources.
# Environment: ONCEGATE_TOOLS is the installation directory [.oncegate/tools].
set -euo pipefail
tools=$(realpath -m "${ONCEGATE_TOOLS:-$(dirname "$0")/../.oncegate/tools}")

install_packages() {
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
        etcd-server redis-server postgresql nginx-light protobuf-compiler libprotobuf-dev curl jq iproute2 python3 \
        valgrind
}

# Debian 12 has NATS 2.9, which cannot sync every write.
install_nats() {
    local work=$tools/nats mirror
    # shellcheck disable=SC2016 # apt expands the field
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    [[ -n $mirror ]] || { echo "no Debian mirror is known; run 'apt-get update' or set NATS_SERVER" >&2 && exit 1; }
    mkdir -p "$work/lists/partial" "$tools/bin"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror testing main" >"$work/sources.list"
    local apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=-
        -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work")
    "${apt[@]}" update
    (cd "$work" && "${apt[@]}" download nats-server/testing && dpkg-deb --extract nats-server_*.deb .)
    install "$work"/usr/*bin/nats-server "$tools/bin"
    rm -r "$work"
}

(($#)) || set -- packages nats
for part in "$@"; do
    case $part in
    packages) install_packages ;;
    nats) install_nats ;;
    *) echo "unknown argument '$part'; use packages or nats" >&2 && exit 2 ;;
    esac
done
