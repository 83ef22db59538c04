#!/usr/bin/env bash
# Installs the servers and tools that run.sh needs.
#
# usage: bench/install.sh [packages] [nats]     (default: both)
#   packages  Debian packages; needs root. Debian may also start them as services, which run.sh does not use.
#   nats      Builds nats-server with Go, or with conda-forge's Go if only micromamba is installed.
# Environment: ONCEGATE_TOOLS is the installation directory [.oncegate/tools].
set -euo pipefail
tools=$(realpath -m "${ONCEGATE_TOOLS:-$(dirname "$0")/../.oncegate/tools}")

install_packages() {
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
        etcd-server redis-server postgresql nginx-light protobuf-compiler libprotobuf-dev curl jq iproute2 python3
}

# Debian 12 has NATS 2.9, which cannot sync every write.
install_nats() {
    PATH+=:$tools/go/bin
    if ! command -v go >/dev/null; then
        command -v micromamba >/dev/null || { echo "install Go 1.21 or later, or micromamba, to build NATS" >&2 && exit 1; }
        micromamba create --quiet -y -p "$tools/go" -c conda-forge go-nocgo
    fi
    CGO_ENABLED=0 GOBIN=$tools/bin go install github.com/nats-io/nats-server/v2@v2.15.1
}

(($#)) || set -- packages nats
for part in "$@"; do
    case $part in
    packages) install_packages ;;
    nats) install_nats ;;
    *) echo "unknown argument '$part'; use packages or nats" >&2 && exit 2 ;;
    esac
done
