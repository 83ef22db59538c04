#!/usr/bin/env bash
# Runs the previous release's examples, READMEs and manual against this checkout's libraries and a
# built server. Only the tests in scripts/ci/previous-release/exceptions.toml may fail, and each of
# those must. Also runs the table in tests/pairs against this checkout and that release's server.
# Needs that release's commit, and what scripts/sdk.sh and scripts/ci/test-manual.sh need.
#
# usage: scripts/previous-release.sh [BINARY [PYTEST_ARGUMENT...]]     (default: target/debug/oncegate)
# Environment: PARTS selects what runs [pairs examples manual].
#              PREVIOUS_BINARY names that release's server, which is otherwise built.
#              LANGUAGES, EXHAUSTIVE and ONCEGATE_TOOLS are as for scripts/sdk.sh.
set -euo pipefail
release=1ca9b2ef
root=$(realpath "$(dirname "$0")/..")
binary=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/oncegate}")
export ONCEGATE_TOOLS=${ONCEGATE_TOOLS:-$root/.oncegate/tools}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/tree

# The release's programs and pages. The manual's tests belong to its pages.
released=(README.md docs examples tests/manual
    sdk/{docs,examples,typescript/examples,{go,java,python,rust,typescript}/README.md})
mapfile -t example_tests < <(grep -v '^#' "$root/scripts/ci/previous-release/examples.txt")

if ! git -C "$root" cat-file -e "$release" 2>/dev/null; then
    echo "this checkout lacks the commit $release; run git fetch --unshallow" >&2
    exit 1
fi

assemble_tree() {
    # The build asks Git for its files.
    git init --quiet "$tree"
    git -C "$root" ls-files -z --cached --others --exclude-standard |
        tar -c -C "$root" --null --files-from - --ignore-failed-read | tar -x -C "$tree"
    (cd "$tree" && rm -rf "${released[@]}")
    git -C "$root" archive "$release" "${released[@]}" | tar -x -C "$tree"
}

# The test fails on a row that the release answers otherwise, unless the row quotes the changelog.
compare_pairs() {
    local previous=${PREVIOUS_BINARY-} target=${CARGO_TARGET_DIR:-$root/target}/previous-release
    if [[ -z $previous ]]; then
        mkdir "$work/source"
        # Cargo takes files that are older than its last build for unchanged.
        git -C "$root" archive "$release" | tar -x --touch -C "$work/source"
        target=$(realpath -m "$target")
        (cd "$work/source" && cargo build --locked --profile quick --target-dir "$target")
        previous=$target/quick/oncegate
    fi
    previous=$(realpath -e "$previous")

    local table=(cargo test --locked --workspace --test product -- records::pairs --nocapture)
    (cd "$root" && EXHAUSTIVE=1 "${table[@]}")
    (cd "$root" && EXHAUSTIVE=1 PAIRS_PREVIOUS_BINARY=$previous "${table[@]}")
}

# A build of this checkout would have today's examples.
unset SDK_BUILD
# Under these, pytest words its failures otherwise than the exceptions expect.
unset CI BUILD_NUMBER
reports=()
for part in ${PARTS:-pairs examples manual}; do
    case $part in
    pairs)
        compare_pairs
        continue
        ;;
    examples) command=("$tree/scripts/sdk.sh" "$binary" "${example_tests[@]}") ;;
    manual) command=("$tree/scripts/ci/test-manual.sh" "$binary") ;;
    *) echo "PARTS may list only pairs, examples and manual" >&2 && exit 2 ;;
    esac
    [[ -d $tree ]] || assemble_tree
    reports+=("$work/$part.xml")
    # Only failed tests are left to the comparison. A failed build writes no report.
    status=0
    "${command[@]}" --junitxml "$work/$part.xml" --tb=short "${@:2}" || status=$?
    if ((status > 1)) || [[ ! -f $work/$part.xml ]]; then
        echo "the $part of $release could not be built or run" >&2
        exit 1
    fi
done
((${#reports[@]} == 0)) || python3 "$root/scripts/ci/previous-release/compare.py" "${reports[@]}"
