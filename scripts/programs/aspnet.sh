#!/usr/bin/env bash
# Installs .NET in ONCEGATE_TOOLS/aspnet/sdk, and builds a project of tests/programs into
# ONCEGATE_TOOLS/NAME/app, where NAME is the last part of its path.
#
# usage: scripts/programs/aspnet.sh [PROJECT]     (default: aspnet)
set -euo pipefail
cd "$(dirname "$0")/../../tests/programs/${1:-aspnet}"
target=$ONCEGATE_TOOLS/${PWD##*/} sdk=$ONCEGATE_TOOLS/aspnet/sdk
wanted=$(cksum Program.cs ./*.csproj)
[[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || exit 0
dotnet=$sdk/lib/dotnet/dotnet
[[ -x $dotnet ]] || micromamba create --quiet -y -p "$sdk" -c conda-forge dotnet=10.0.100

export DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_NOLOGO=1 DOTNET_CLI_HOME=$target/home
export DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE=1 DOTNET_GENERATE_ASPNET_CERTIFICATE=false
export DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1
# The application needs no package, so an empty directory is the only source.
mkdir -p "$target/packages"
"$dotnet" build --disable-build-servers --verbosity quiet --source "$target/packages" \
    --artifacts-path "$target/artifacts" --output "$target/app"
echo "$wanted" >"$target/installed"
