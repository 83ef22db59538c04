#!/usr/bin/env bash
# Checks that the committed tree packages, and that `cargo install --git`, the release archive, the
# wheel and the npm package each give a binary that runs `oncegate dev` outside the checkout. Also
# checks the .deb and the .rpm, which needs root or sudo, and that the server and the Rust client
# resolve as git dependencies.
#
# usage: scripts/release/check-packages.sh [--release | --binary FILE]
#   (default)  install with the dev profile, which reuses the dependencies in the target directory
#   --release  install with the release profile, as users do
#   --binary   build nothing: check only the names and the release files, made from FILE
set -euo pipefail
binary='' profile=dev
case ${1-} in
'') ;;
--release) profile=release ;;
--binary) binary=$(realpath -e "${2:?--binary needs a file}") ;;
*) echo "usage: $0 [--release | --binary FILE]" >&2 && exit 2 ;;
esac
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
    echo "$0: $*" >&2
    exit 1
}

check_dev() { scripts/release/check-dev.sh --no-restart "$@"; }

check_notices() { # DIRECTORY
    grep -rqs --include THIRD-PARTY-NOTICES '^ring ' "$1" || fail "$1 lacks the licence notices"
}

# Resolves the named packages as git dependencies of a new project, without compiling them.
check_git_dependencies() {
    local project name
    project=$(mktemp -dp "$work")
    mkdir "$project/src"
    touch "$project/src/lib.rs"
    cp Cargo.lock "$project"
    {
        printf '[package]\nname = "consumer"\nedition = "2024"\n[workspace]\n[dependencies]\n'
        for name; do
            echo "$name = { git = \"file://$PWD\", rev = \"$(git rev-parse HEAD)\" }"
        done
    } >"$project/Cargo.toml"
    cargo tree --quiet --depth 1 --manifest-path "$project/Cargo.toml" ||
        fail "git dependencies do not resolve: $*"
}

if [[ -e .git ]]; then
    check_git_dependencies oncegate oncegate-client
fi

if [[ -z $binary ]]; then
    unset ONCEGATE_COMMIT
    target=$(realpath -m "${CARGO_TARGET_DIR:-target}") commit=$(git rev-parse HEAD)
    cargo package --workspace --exclude oncegate-test-features --locked --target-dir "$target"
    cargo install --locked --git "file://$PWD" --rev "$commit" \
        --profile "$profile" --target-dir "$target" --root "$work/installed" oncegate
    binary=$work/installed/bin/oncegate
    [[ $("$binary" --version) == *"(${commit:0:12})" ]] || fail "--version does not show $commit"
    check_dev "$binary"
fi

# Symbols would only make the packages slower to compress.
strip -o "$work/stripped" "$binary"
archive=$(FAST=1 scripts/release.sh --binary "$work/stripped" --out "$work")
env -C "$work" sha256sum --check --quiet "$archive.sha256"
tar -xzf "$archive" -C "$work"
[[ -x ${archive%.tar.gz}/deploy/certificate.sh ]] || fail "the archive lacks deploy/"
[[ -f ${archive%.tar.gz}/manual/index.html ]] || fail "the archive lacks the manual's site"
check_dev "${archive%.tar.gz}/oncegate"

export UV_CACHE_DIR=$work/uv npm_config_cache=$work/npm
check_dev "${ONCEGATE_TOOLS:-$PWD/.oncegate/tools}/packaging/bin/uvx" --quiet --offline \
    --from "$work"/*manylinux*.whl oncegate-server
# npx does not pass SIGTERM on, so the installed command is the one that serves.
env -C "$work" npx --yes --offline --package "$work"/*.tgz oncegate-server --version
check_dev "$npm_config_cache"/_npx/*/node_modules/.bin/oncegate-server

for installed in "${archive%.tar.gz}" "$UV_CACHE_DIR" "$npm_config_cache/_npx"; do
    check_notices "$installed"
done

as_root=()
((EUID == 0)) || as_root=(sudo)
for package in "$work"/*.deb "$work"/*.rpm; do
    "${as_root[@]}" scripts/release/check-linux-package.sh "$package"
done
