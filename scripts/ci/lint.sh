#!/usr/bin/env bash
# Lints and type-checks shell, Python and JavaScript. scripts/sdk.sh checks the clients and examples.
#
# usage: scripts/ci/lint.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
scripts/ci/test-tools.sh lint
lint=${ONCEGATE_TOOLS:-$PWD/.oncegate/tools}/lint
export PATH=$lint/bin:$lint/node_modules/.bin:$PATH NODE_PATH=$lint/node_modules

# Files that predate these checks.
exempt=(':!tests/clients/stripe_sdk.py'
    ':!scripts/'{capacity,clock,cluster-down,cluster-up,disk,heal,jepsen,kill,model}.sh
    ':!scripts/'{netns,partition,pause,powercut,reorder,upgrade}.sh)
files() { git ls-files -z --cached --others --exclude-standard -- "$@" "${exempt[@]}"; }

files '*.sh' .ci ':!.ci/allowed-skips' ':!.ci/release-only' ':!bench' | xargs -0 shellcheck
# bench/servers is checked as part of the script that sources it.
shellcheck --external-sources --check-sourced bench/*.sh
files '*.py' ':!sdk' ':!examples' | xargs -0r ruff check --no-cache --quiet
files '*.py' ':!sdk' ':!examples' ':!tests' | xargs -0r mypy --strict --cache-dir /dev/null
files '*.js' '*.cjs' '*.mjs' ':!sdk' | xargs -0r eslint --config tests/apps/lint/eslint.config.cjs
tsc --project src/api/console
PYTHONPATH=bench python3 -B -m cases.payments.check
