#!/usr/bin/env bash
# Unpacks HAProxy 3 and its libraries from Debian 13, as ONCEGATE_TOOLS/haproxy/bin/haproxy. It uses
# the system's Debian mirror, and changes none of the system's packages.
#
# usage: scripts/programs/haproxy.sh
set -euo pipefail
target=$ONCEGATE_TOOLS/haproxy
[[ ! -x $target/bin/haproxy ]] || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial cache/archives/partial "$target/bin"

# shellcheck disable=SC2016  # apt expands this.
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep '/debian/$' | uniq)
keys=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$keys] ${mirror%%$'\n'*} trixie main" >sources.list
apt=(apt-get -qq -o "Dir::Etc::sourcelist=$work/sources.list" -o Dir::Etc::sourceparts=-
    -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work/cache"
    -o "APT::Sandbox::User=$(whoami)")
"${apt[@]}" update
"${apt[@]}" download haproxy/trixie {libc6,libcrypt1,libgcc-s1,libjemalloc2,liblua5.4-0}/trixie \
    {libopentracing-c-wrapper0t64,libopentracing1,libpcre2-8-0,libssl3t64,libstdc++6}/trixie \
    {libzstd1,zlib1g}/trixie
for package in *.deb; do dpkg-deb --extract "$package" "$target"; done

libraries=$(echo "$target"/usr/lib/*-linux-gnu)
printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' \
    "$libraries"/ld-linux*.so.? "$libraries" "$target/usr/sbin/haproxy" >"$target/bin/haproxy"
chmod +x "$target/bin/haproxy"
