#!/usr/bin/env bash
# Builds the manual as a static site with search, and checks its links without using the network.
# Open OUTDIR/index.html in a browser, or serve the directory. Needs Python 3.11 and mdBook 0.5.
#
# usage: scripts/ci/manual.sh [OUTDIR]     (without OUTDIR, the site is only checked)
# Environment: ONCEGATE_TOOLS/bin is searched for mdbook [.oncegate/tools].
set -euo pipefail
[[ $# -le 1 && ${1-} != -* ]] || { echo "usage: $0 [OUTDIR]" >&2 && exit 2; }
root=$(realpath "$(dirname "$0")/../..")
PATH=$PATH:${ONCEGATE_TOOLS:-$root/.oncegate/tools}/bin
command -v mdbook >/dev/null ||
    { echo "mdbook is not installed: run .ci/install, or 'cargo install --locked mdbook'" >&2 && exit 1; }
book=$(mktemp -d)
trap 'rm -rf "$book"' EXIT

cp "$root"/scripts/ci/manual/{book.toml,manual.css} "$book"
python3 "$root/scripts/ci/manual/collect.py" "$root" "$book/src"
# mdBook only warns of text that it drops, such as a <placeholder> that looks like an HTML tag.
if ! warnings=$(MDBOOK_LOG=warn mdbook build "$book" 2>&1) || [[ -n $warnings ]]; then
    echo "$warnings" >&2 && exit 1
fi
python3 "$root/scripts/ci/manual/check_links.py" "$book/book"

# mdBook empties its output directory, so it never gets the caller's.
if (($#)); then
    mkdir -p "$1"
    cp -rT "$book/book" "$1"
fi
