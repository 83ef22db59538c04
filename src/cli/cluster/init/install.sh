#!/bin/sh
# Installs this folder as /etc/oncegate and starts the node with systemd. Run it as root.
# Only the first installation on a host creates the node's store.
set -eu
cd "$(dirname "$0")"
config=/etc/oncegate/oncegate.toml
unit=/etc/systemd/system/oncegate.service

fail() {
    echo "$0: $*" >&2
    exit 1
}

is_packaged() { [ -x /usr/bin/oncegate ] && [ -e /usr/lib/systemd/system/oncegate.service ]; }

oncegate=/usr/local/bin/oncegate
if is_packaged; then oncegate=/usr/bin/oncegate; fi
[ -x $oncegate ] || fail "install oncegate's package, or its binary in /usr/local/bin, first"
$oncegate cluster prepare --help >/dev/null 2>&1 || fail "$oncegate is older than this folder; upgrade it first"
for secret in cluster.secret encryption.key; do
    if [ -e "/etc/oncegate/$secret" ] && ! cmp -s "$secret" "/etc/oncegate/$secret"; then
        fail "/etc/oncegate has another $secret; nothing was changed"
    fi
done
$oncegate config check oncegate.toml policy.toml
id oncegate >/dev/null 2>&1 || useradd --system --user-group --shell /usr/sbin/nologin oncegate

# A refusal comes before the files are in place, so that the next attempt is still the first.
is_first=false
if [ ! -e $config ]; then
    is_first=true
    copy=$(mktemp -d)
    trap 'rm -rf "$copy"' EXIT
    cp -R ./* "$copy"
    # The directories go to this file's owner.
    chown oncegate:oncegate "$copy/oncegate.toml"
    $oncegate cluster prepare --config "$copy/oncegate.toml"
fi

install -d -m 700 /etc/oncegate
cp -R ./* /etc/oncegate
(cd /etc/oncegate && rm -f install.sh oncegate*.service directories.conf 90-oncegate.conf oncegate-bbr.conf)
chown -R oncegate:oncegate /etc/oncegate

# An earlier unit would hide the package's, and a downgrade needs it again.
if [ -e $unit ] && { is_packaged || ! cmp -s oncegate.service $unit; }; then
    systemctl --quiet disable oncegate
    mv --backup=numbered $unit $unit.previous
    echo "the earlier unit is now $unit.previous"
fi
is_packaged || install -m 644 -t /etc/systemd/system oncegate.service oncegate-retry.service
install -D -m 644 directories.conf $unit.d/directories.conf

# The node works without these TCP settings, so a host that refuses them does not fail the installation.
if [ -e 90-oncegate.conf ]; then
    install -D -m 644 oncegate-bbr.conf /etc/modules-load.d/oncegate-bbr.conf
    install -D -m 644 90-oncegate.conf /etc/sysctl.d/90-oncegate.conf
    modprobe tcp_bbr 2>/dev/null || true
    sysctl -p /etc/sysctl.d/90-oncegate.conf ||
        echo "$0: warning: not all TCP settings apply; see \"Host settings\" in the guide to regions" >&2
fi

# This also removes the links with which an earlier unit let its volume start it.
systemctl --quiet reenable oncegate
$is_first || $oncegate cluster prepare --no-create --config $config ||
    fail "the files are installed, but the node was not started"
systemctl start oncegate
echo "to change the policy, edit /etc/oncegate/policy.toml, and run oncegate policy apply with it"
echo "the node has started; systemctl status oncegate shows whether it is ready"
