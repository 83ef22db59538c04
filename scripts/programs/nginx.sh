#!/usr/bin/env bash
# Installs an nginx that is newer than Debian's, as ONCEGATE_TOOLS/nginx/sbin/nginx.
#
# usage: scripts/programs/nginx.sh
set -euo pipefail
target=$ONCEGATE_TOOLS/nginx
[[ -x $target/sbin/nginx ]] || micromamba create --quiet -y -p "$target" -c conda-forge nginx=1.31.1
