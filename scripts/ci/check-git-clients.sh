#!/usr/bin/env bash
# Installs the Python, TypeScript and Go clients from the committed tree's Git URL, with the commands
# of docs/operations/install.md. Git maps that page's example URL to a local clone.
#
# usage: scripts/ci/check-git-clients.sh
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
tools=${ONCEGATE_TOOLS:-$root/.oncegate/tools} repository=git.example.com/you/oncegate.git
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
git clone --quiet -c advice.detachedHead=false "$root" clone
git -C clone checkout --quiet -B main
export GIT_CONFIG_GLOBAL=$work/gitconfig
for scheme in https git+ssh ssh; do
    for name in "$repository" "${repository%.git}"; do
        git config --global --add "url.file://$work/clone.insteadOf" "$scheme://$name"
    done
done

run_documented() { # PREFIX
    local command
    command=$(grep -m 1 "^$1.*$repository" "$root/docs/operations/install.md")
    bash -ec "$command" >/dev/null
    echo "ok: $command"
}

python_client() (
    python3 -m venv python
    PATH=$work/python/bin:$PATH PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_QUIET=1 run_documented 'pip install'
    python/bin/python -c 'from oncegate import Client'
)

typescript_client() (
    local published='del(."//", .private, .type, .scripts, .devDependencies)'
    diff <(jq -S "$published" clone/package.json) <(jq -S "$published" clone/sdk/typescript/package.json)
    mkdir typescript && cd typescript
    echo '{}' >package.json
    npm_config_audit=false npm_config_loglevel=error run_documented 'npm install'
    node --input-type module -e 'import { Client } from "oncegate"; import "oncegate/journal"'
    test -f node_modules/oncegate/dist/index.d.ts
)

go_client() (
    export PATH=$tools/go-1.26/bin:$PATH GOFLAGS=-modcacherw GOTOOLCHAIN=local
    # The example's modules stay out of the shared cache, which supplies the others if it has them.
    GOPROXY=file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)
    export GOPRIVATE="${repository%%/*},oncegate" GOPROXY GOMODCACHE=$work/modules
    mkdir go && cd go
    printf 'module app\n\ngo 1.22\n' >go.mod
    run_documented 'go mod edit'
    go list oncegate
    run_documented 'go mod edit -require oncegate/oncegorm'
    go list -deps oncegate/oncegorm >/dev/null
    # At a release's tags, the public paths resolve.
    ../clone/packaging/go-module.sh "$repository"
    env -C ../clone/sdk/go go list -test -deps ./... >/dev/null
    env -C ../clone/sdk/go/oncegorm go list -deps >/dev/null
)

python_client
typescript_client
go_client
