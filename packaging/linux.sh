#!/usr/bin/env bash
# Builds a .deb with dpkg-deb, or an .rpm with rpmbuild, around a binary for glibc. One that does not
# run on this machine needs its target and version.
#
# usage: packaging/linux.sh deb|rpm OUTDIR BINARY [TARGET VERSION]
# Environment: FAST=1 does not compress. NOTICES names the output of notices.py, if you have it.
#              HELP names the output of help.sh, which a binary for another machine needs.
#              MAINTAINER is the packager's name and address.
set -euo pipefail
[[ ($# == 3 || $# == 5) && $1 =~ ^(deb|rpm)$ ]] || { sed -n 's/^# usage/usage/p' "$0" >&2 && exit 2; }
format=$1 out=$(realpath -m "$2") binary=$(realpath -e "$3")
target=${4:-$(uname -m)-unknown-linux-gnu} version=${5:-$("$binary" --version | cut -d ' ' -f 2)}
[[ $target =~ ^(x86_64|aarch64)-unknown-linux-gnu$ ]] || { echo "$target has no $format package" >&2 && exit 2; }
machine=${target%%-*} maintainer=${MAINTAINER:-The oncegate authors}
# In both formats, a tilde sorts a prerelease before its release.
version=${version//-/\~}

cd "$(dirname "$0")/.."
umask 022
NEEDRESTART=/etc/needrestart/conf.d/oncegate.conf
stage=$(mktemp -d) root=$stage/root
trap 'rm -rf "$stage"' EXIT

stage_help() { # ZSH_DIRECTORY
    local help=${HELP:-$stage/help} share=$root/usr/share
    [[ -n ${HELP-} ]] || packaging/help.sh "$binary" "$help"
    install -D -m 644 "$help/completions/oncegate.bash" "$share/bash-completion/completions/oncegate"
    install -D -m 644 "$help/completions/oncegate.zsh" "$share/zsh/$1/_oncegate"
    install -D -m 644 -t "$share/fish/vendor_completions.d" "$help/completions/oncegate.fish"
    install -D -m 644 -t "$share/man/man1" "$help"/man/man1/*
    gzip -9n "$share"/man/man1/*
}

# No package owns /etc/oncegate or /var/lib/oncegate, so that no removal deletes them.
stage_files() { # LICENCE_FILE ZSH_DIRECTORY
    local units=$root/usr/lib/systemd/system notices=$root/${1%/*}/THIRD-PARTY-NOTICES
    install -D "$binary" "$root/usr/bin/oncegate"
    install -D -m 644 -t "$root/usr/share/oncegate" deploy/systemd/low-ports.conf deploy/sysctl/*
    install -t "$root/usr/share/oncegate" deploy/certificate.sh
    stage_help "$2"
    install -D -m 644 LICENSE "$root/$1"
    if [[ -n ${NOTICES-} ]]; then cat "$NOTICES"; else packaging/notices.py "$target"; fi >"$notices"
    install -D -m 644 -t "$units" deploy/systemd/oncegate-retry.service
    sed s,/usr/local/bin/,/usr/bin/, deploy/systemd/oncegate.service >"$units/oncegate.service"
}

build_deb() {
    local -A architecture=([x86_64]=amd64 [aarch64]=arm64)
    local glibc compression=xz script
    [[ ${FAST-} != 1 ]] || compression=none
    glibc=$(readelf --version-info "$binary" | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1)

    stage_files usr/share/doc/oncegate/copyright vendor-completions
    for script in postinst prerm postrm; do
        install -D "packaging/linux/$script.sh" "$root/DEBIAN/$script"
    done
    install -D -m 644 deploy/systemd/needrestart.conf "$root$NEEDRESTART"
    echo "$NEEDRESTART" >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f | sort | xargs md5sum >DEBIAN/md5sums)
    cat packaging/linux/control - >"$root/DEBIAN/control" <<END
Version: $version-1
Architecture: ${architecture[$machine]}
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$root/usr" | cut -f 1)
Depends: libc6 (>= $glibc), libgcc-s1, passwd
END
    dpkg-deb --root-owner-group "-Z$compression" --build "$root" "$out"
}

build_rpm() {
    local payload=w6.xzdio
    [[ ${FAST-} != 1 ]] || payload=w0.gzdio

    stage_files usr/share/licenses/oncegate/LICENSE site-functions
    rpmbuild -bb --quiet --target "$machine-linux" packaging/linux/oncegate.spec \
        --define "_topdir $stage/rpm" --define "_dbpath $stage/db" --define "_rpmdir $out" \
        --define "_sourcedir $PWD/packaging/linux" \
        --define "_binary_payload $payload" --define "packager $maintainer" \
        --define "oncegate_version $version" --define "oncegate_root $root"
}

mkdir -p "$out"
"build_$format"
