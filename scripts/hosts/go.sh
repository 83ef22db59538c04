#!/usr/bin/env bash
# Builds the Go application of scripts/hosts.sh again, with the hosts that CI does not compile.
#
# usage: scripts/hosts/go.sh BUILD_DIRECTORY
set -euo pipefail
work=${1:?usage: $0 BUILD_DIRECTORY}
export PATH=$ONCEGATE_TOOLS/go-1.26/bin:$PATH GOTOOLCHAIN=local CGO_ENABLED=0
# The flags of scripts/ci/sdk-build.sh, whose compiled packages can then be reused.
export GOFLAGS="'-gcflags=all=-N -l -dwarf=false' -trimpath -tags=nomsgpack,on_demand -buildvcs=false"
cd "$work/sdk/tests/go"
go vet ./hosted
go build -o "$work/go-hosted" ./hosted
