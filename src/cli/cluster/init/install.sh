#!/bin/sh
# Installs this folder as /etc/oncegate and starts the node with systemd. Run it as root.
set -eu
cd "$(dirname "$0")"
if [ ! -x /usr/local/bin/oncegate ]; then
    echo "$0: install oncegate in /usr/local/bin first" >&2
    exit 1
fi
for secret in cluster.secret encryption.key; do
    if [ -e "/etc/oncegate/$secret" ] && ! cmp -s "$secret" "/etc/oncegate/$secret"; then
        echo "$0: /etc/oncegate has another $secret; nothing was changed" >&2
        exit 1
    fi
done
/usr/local/bin/oncegate config check oncegate.toml policy.toml
id oncegate >/dev/null 2>&1 || useradd --system --user-group --shell /usr/sbin/nologin oncegate
install -d -m 700 /etc/oncegate
cp -R ./* /etc/oncegate
rm /etc/oncegate/install.sh /etc/oncegate/oncegate.service
rm -f /etc/oncegate/90-oncegate.conf /etc/oncegate/oncegate-bbr.conf
chown -R oncegate:oncegate /etc/oncegate
install -m 644 oncegate.service /etc/systemd/system/
# The node works without these TCP settings, so a host that refuses them does not fail the installation.
if [ -e 90-oncegate.conf ]; then
    install -D -m 644 oncegate-bbr.conf /etc/modules-load.d/oncegate-bbr.conf
    install -D -m 644 90-oncegate.conf /etc/sysctl.d/90-oncegate.conf
    modprobe tcp_bbr 2>/dev/null || true
    sysctl -p /etc/sysctl.d/90-oncegate.conf ||
        echo "$0: warning: not all TCP settings apply; see \"Host settings\" in the guide to regions" >&2
fi
systemctl enable --now oncegate
