#!/usr/bin/env bash
# Installs, upgrades and scales the Helm chart against a real Kubernetes API server and controller
# manager. They listen on loopback in private namespaces with no route out. Needs root, the tools
# of .ci/install, and micromamba unless Kubernetes and etcd are on the PATH.
#
# usage: scripts/chart.sh [policy | rollout | outage | scale | previous]...     (default: all)
# Environment: ONCEGATE_BIN [target/debug/oncegate], ONCEGATE_TOOLS [.oncegate/tools].
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${ONCEGATE_TOOLS:-$PWD/.oncegate/tools}
binary=$(realpath -e "${ONCEGATE_BIN:-target/debug/oncegate}")
PATH=$PATH:$tools/bin:$tools/kubernetes/bin

scripts/ci/test-tools.sh deploy
if ! hash etcd kubectl kube-apiserver kube-controller-manager 2>/dev/null; then
    micromamba create --quiet -y -p "$tools/kubernetes" -c conda-forge \
        etcd=3.4.16 kubernetes-client=1.34.3 kubernetes-server=1.34.3
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(($#)) || set -- policy rollout outage scale previous
for scenario; do
    echo "== $scenario"
    directory=$(mktemp -dp "$work")
    env -i -C "$directory" PATH="$PATH" HOME="$directory" \
        unshare --mount --net --pid --fork --kill-child --mount-proc \
        "$tools/deploy/bin/python" -B "$PWD/tests/apps/deploy/release.py" "$binary" "$scenario"
done
