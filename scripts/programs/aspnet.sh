#!/usr/bin/env bash
# Installs .NET, and builds tests/programs/aspnet as ONCEGATE_TOOLS/aspnet/app/Shop.dll.
#
# usage: scripts/programs/aspnet.sh
set -euo pipefail
cd "$(dirname "$0")/../../tests/programs/aspnet"
target=$ONCEGATE_TOOLS/aspnet
wanted=$(cksum Program.cs Shop.csproj)
[[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || exit 0
dotnet=$target/sdk/lib/dotnet/dotnet
[[ -x $dotnet ]] || micromamba create --quiet -y -p "$target/sdk" -c conda-forge dotnet=10.0.100

export DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_NOLOGO=1 DOTNET_CLI_HOME=$target/home
export DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE=1 DOTNET_GENERATE_ASPNET_CERTIFICATE=false
export DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1
# The application needs no package, so an empty directory is the only source.
mkdir -p "$target/packages"
"$dotnet" build --disable-build-servers --verbosity quiet --source "$target/packages" \
    --artifacts-path "$target/artifacts" --output "$target/app"
echo "$wanted" >"$target/installed"
