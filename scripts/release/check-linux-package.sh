#!/usr/bin/env bash
# Installs, upgrades and removes a .deb or an .rpm with its package manager, in a root directory that
# holds only a few of this machine's programs. Stand-ins record the calls of systemctl and useradd.
#
# usage: scripts/release/check-linux-package.sh PACKAGE     (as root)
set -euo pipefail
package=$(realpath -e "${1:?usage: $0 PACKAGE}")
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
cd "$root"

fail() {
    echo "$0: ${package##*/}: $*" >&2
    exit 1
}

if [[ $package == *.deb ]]; then
    manager=(dpkg --root "$root" --log /dev/null --force-depends --path-include '*')
    install=(--install) remove=--purge
else
    manager=(rpm --root "$root" --nodeps --define "_excludedocs 0")
    install=(--upgrade --replacepkgs) remove=--erase
fi

manage() { "${manager[@]}" "$@" >output 2>&1 || fail "$(<output)"; }
add_libraries() { ldd "$@" | grep -oP '\s\K/\S+' | sort -u | xargs cp --parents -t .; }

mkdir -p dev etc/{oncegate,systemd/system} run/systemd/system var/lib/{dpkg,oncegate}
cp --parents /bin/{sh,grep,rm} .
add_libraries /bin/{sh,grep,rm}
for program in systemctl useradd; do
    printf '#!/bin/sh\necho "%s $*" >>/calls\n' $program >bin/$program
    chmod +x bin/$program
done

wanted=etc/systemd/system/var-lib-oncegate.mount.wants/oncegate.service
install -D /dev/null $wanted
manage "${install[@]}" "$package"
[[ ! -e $wanted ]] || fail "a mount would still start the node"
[[ -f usr/lib/systemd/system/oncegate-retry.service ]] || fail "a late volume would start no node"
grep -q '^useradd .* oncegate$' calls || fail "it creates no user"
! grep shadows output || fail "it warns on a clean host"
grep -q '^ring ' usr/share/*/oncegate/THIRD-PARTY-NOTICES || fail "it lacks the licence notices"
[[ -x usr/share/oncegate/certificate.sh ]] || fail "it cannot renew a certificate"
grep -q records usr/share/bash-completion/completions/oncegate || fail "it lacks the completions"
zgrep -q 'fence' usr/share/man/man1/oncegate-records-resolve.1.gz || fail "it lacks the manual pages"
if [[ $package == *.deb ]]; then
    # needrestart evaluates the file, and skips a unit whose first matching pattern has the value 0.
    # shellcheck disable=SC2016
    perl -e 'do "./etc/needrestart/conf.d/oncegate.conf"; my ($pattern, $restarts) = %{$nrconf{override_rc}};
        exit !("oncegate.service" =~ $pattern && $restarts eq 0)' || fail "needrestart would restart the node"
fi
add_libraries usr/bin/oncegate
chroot . "$(grep -oP '^ExecStart=\K\S+' usr/lib/systemd/system/oncegate.service)" --version

touch etc/oncegate/encryption.key var/lib/oncegate/records
cp usr/lib/systemd/system/oncegate.service etc/systemd/system
touch $wanted
manage "${install[@]}" "$package"
[[ -e $wanted ]] || fail "a late volume would not start an earlier unit"
grep -q 'oncegate.service shadows' output || fail "it does not warn of an earlier unit"
! grep -E 'start|stop|enable|disable' calls || fail "an upgrade touches the node"

manage $remove oncegate
grep -q 'disable --now oncegate' calls || fail "a removal leaves the node running"
[[ ! -e usr/bin/oncegate ]] || fail "a removal leaves the binary"
[[ -e etc/oncegate/encryption.key && -e var/lib/oncegate/records ]] || fail "a removal deletes data"
echo "ok: ${package##*/}"
