#!/bin/sh
# Runs after either package is removed. Even a purge keeps the data, the secrets and their user:
# forgotten keys execute again, and a restore needs the encryption key.
set -e
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
