#!/bin/sh
# Stops the node before either package is removed, but not before an upgrade.
set -e
# dpkg names the action, and rpm counts the versions that will remain.
[ "$1" = remove ] || [ "$1" = 0 ] || exit 0

# A node with a unit and a binary of its own does not need this package.
unit=/etc/systemd/system/oncegate.service
if [ -f $unit ] && ! grep -q '^ExecStart=/usr/bin/oncegate' $unit; then
    exit 0
fi

if [ -d /run/systemd/system ]; then
    systemctl --quiet disable --now oncegate || true
fi
