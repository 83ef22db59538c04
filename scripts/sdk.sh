#!/usr/bin/env bash
# Builds each client package, installs it outside the checkout, lints and type-checks it, and runs
# sdk/tests against real servers. Needs Python 3.11, Node.js 20, OpenSSL, Redis, NATS, PostgreSQL,
# MariaDB, MySQL, Chromium and a built server; also Go 1.26, Java 17, Maven and Checkstyle.
#
# usage: scripts/sdk.sh [BINARY [PYTEST_ARGUMENT...]]     (default: target/debug/oncegate)
# Environment: ONCEGATE_TOOLS holds the test tools and the Rust build cache [.oncegate/tools].
#              LANGUAGES selects the clients [python typescript rust go java].
#              EXHAUSTIVE=1 runs the whole matrix of faults, as sdk/tests/README.md describes.
#              SDK_BUILD names a directory that scripts/ci/sdk-build.sh has filled, and skips the build.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
binary=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/oncegate}")
export ONCEGATE_TOOLS=${ONCEGATE_TOOLS:-$root/.oncegate/tools}
export ONCEGATE_CHECKOUT=$root
export LANGUAGES=${LANGUAGES:-python typescript rust go java}
tools=$ONCEGATE_TOOLS/sdk
work=${SDK_BUILD:-}
if [[ -z $work ]]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    "$root/scripts/ci/sdk-build.sh" "$work"
fi
work=$(realpath -e "$work")
export PYTHONPATH=$work/site-packages

cd "$work/sdk/tests"
# These would slow the start of each of several hundred processes.
unset NODE_EXTRA_CA_CERTS PYTHONDONTWRITEBYTECODE
export GO_DRIVER=$work/go-driver JAVA_DRIVER=$work/java/arguments
ONCEGATE_BINARY=$binary TYPESCRIPT_DRIVER=$work/app/driver.js RUST_DRIVER=$work/bin/driver \
    "$tools/bin/pytest" --basetemp "$work/data" "${@:2}"
