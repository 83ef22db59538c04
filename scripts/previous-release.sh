#!/usr/bin/env bash
# Runs the previous release's client tests, examples and manual against this checkout's
# libraries and a built server. Only the tests in scripts/ci/previous-release/exceptions.toml may fail,
# and each of those must. Needs that release's commit, and what scripts/sdk.sh and
# scripts/ci/test-manual.sh need.
#
# usage: scripts/previous-release.sh [BINARY [PYTEST_ARGUMENT...]]     (default: target/debug/oncegate)
# Environment: PARTS selects what runs [clients manual]. The examples are among the client tests.
#              LANGUAGES, EXHAUSTIVE and ONCEGATE_TOOLS are as for scripts/sdk.sh.
set -euo pipefail
release=2e1d927f
root=$(realpath "$(dirname "$0")/..")
binary=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/oncegate}")
export ONCEGATE_TOOLS=${ONCEGATE_TOOLS:-$root/.oncegate/tools}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/tree

# The release's programs, the pages whose code they run, and the scripts that build and run them.
released=(README.md docs examples tests/manual scripts/sdk.sh scripts/ci/{sdk-build,test-manual,test-tools,java-libraries}.sh
    sdk/{tests,rust/examples,typescript/{examples,test},{go,java,python,rust,typescript}/README.md})

if ! git -C "$root" cat-file -e "$release" 2>/dev/null; then
    echo "this checkout lacks the commit $release; run git fetch --unshallow" >&2
    exit 1
fi
# Some tests take still older libraries from the history.
git clone --quiet --shared --no-checkout "$root" "$tree"
git -C "$root" ls-files -z --cached --others --exclude-standard |
    tar -c -C "$root" --null --files-from - --ignore-failed-read | tar -x -C "$tree"
(cd "$tree" && rm -rf "${released[@]}")
git -C "$root" archive "$release" "${released[@]}" | tar -x -C "$tree"
# Tests compare the libraries' SQL with this page, so it belongs to the libraries.
cp "$root/sdk/docs/contract.md" "$tree/docs/reference/journal.md"
# Every client test starts its cluster with this policy, so it gets the changelog's upgrade step for webhooks.
sed -i '/^profile = "webhook"$/a store = { "500" = "release" }' "$tree/sdk/tests/policy.toml"
# The libraries' own unit tests need today's vectors. A file that has only grown keeps the release's cases.
git -C "$root" diff --numstat --no-renames "$release" -- sdk/tests/vectors | awk '$2 == 0 { print $3 }' |
    tar -c -C "$root" --files-from - | tar -x -C "$tree"

# A build of this checkout would have today's test drivers.
unset SDK_BUILD
# Under these, pytest words its failures otherwise than the exceptions expect.
unset CI BUILD_NUMBER
reports=()
for part in ${PARTS:-clients manual}; do
    case $part in
    clients) script=sdk.sh ;;
    manual) script=ci/test-manual.sh ;;
    *) echo "PARTS may list only clients and manual" >&2 && exit 2 ;;
    esac
    reports+=("$work/$part.xml")
    # Only failed tests are left to the comparison. A failed build writes no report.
    status=0
    "$tree/scripts/$script" "$binary" --junitxml "$work/$part.xml" --tb=short "${@:2}" || status=$?
    if ((status > 1)) || [[ ! -f $work/$part.xml ]]; then
        echo "the $part of $release could not be built or run" >&2
        exit 1
    fi
done
python3 "$root/scripts/ci/previous-release/compare.py" "${reports[@]}"
