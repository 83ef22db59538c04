#!/bin/sh
# Runs after an installation or an upgrade of either package. It never starts or restarts the node,
# because hosts that upgrade at the same time would take their cluster down.
set -e
id oncegate >/dev/null 2>&1 || useradd --system --user-group --shell /usr/sbin/nologin oncegate

# With such a link, a mount starts the node even in rescue mode. Only a unit in /etc can need one.
unit=/etc/systemd/system/oncegate.service
[ -f $unit ] || rm -f /etc/systemd/system/*.mount.wants/oncegate.service

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    if systemctl --quiet is-active oncegate; then
        echo "oncegate: the node still runs its earlier binary. Restart one node at a time, each" \
            "after 'oncegate cluster safe-to-stop'."
    fi
fi

if [ -f $unit ]; then
    echo "oncegate: warning: $unit shadows this package's unit, and may start another binary." \
        "Keep its ReadWritePaths and your own changes with 'systemctl edit oncegate', move the" \
        "file away, and run 'systemctl --quiet reenable oncegate'." >&2
fi
if [ -e /usr/local/bin/oncegate ] && [ "$(readlink -f /usr/local/bin/oncegate)" != /usr/bin/oncegate ]; then
    echo "oncegate: warning: /usr/local/bin/oncegate shadows this package's /usr/bin/oncegate." \
        "Remove it once no unit starts it." >&2
fi
