#!/usr/bin/env bash
# Installs the example's packages into .oncegate/payments, and runs its demonstration.
#
# usage: examples/payments/run.sh [BINARY] [--database URL | --outage SECONDS]
# BINARY defaults to oncegate on the PATH.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
environment=$here/../../.oncegate/payments
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
"$environment/bin/pip" install --quiet --disable-pip-version-check \
    "$here/../../sdk/python" --requirement "$here/requirements.txt"
exec "$environment/bin/python" "$here/demo.py" "$@"
