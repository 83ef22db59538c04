#!/usr/bin/env bash
# Installs ONCEGATE_TOOLS/uwsgi/bin/uwsgi. pip builds it with the system's C compiler.
#
# usage: scripts/programs/uwsgi.sh
set -euo pipefail
target=$ONCEGATE_TOOLS/uwsgi
[[ ! -x $target/bin/uwsgi ]] || exit 0
python3 -m venv "$target"
"$target/bin/pip" install --quiet --disable-pip-version-check uwsgi==2.0.31
