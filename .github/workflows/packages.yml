# Builds the release files and runs them on every platform. Start it by hand to rehearse a release.
name: packages
on:
  workflow_call:
  workflow_dispatch:
permissions:
  contents: read

jobs:
  binary:
    strategy:
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04 }
          - { target: x86_64-unknown-linux-musl, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm }
          - { target: aarch64-unknown-linux-musl, runner: ubuntu-24.04-arm }
          - { target: x86_64-apple-darwin, runner: macos-15 }
          - { target: aarch64-apple-darwin, runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    env:
      TRIPLE: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v5
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install && rustup component add llvm-tools && rustup target add "$TRIPLE"
      - name: Make the tuned build against the glibc of RHEL 8
        if: endsWith(matrix.target, '-gnu')
        run: |
          docker run --rm --init --user "$(id -u):$(id -g)" --env HOME --volume "$HOME:$HOME" --workdir "$PWD" \
            "quay.io/pypa/manylinux_2_28_$(uname -m)" bash -c 'PATH=$HOME/.cargo/bin:$PATH scripts/optimize.sh'
          cp target/optimized/dist/oncegate "$TRIPLE"
      - name: Make the static tuned build
        if: endsWith(matrix.target, '-musl')
        run: |
          sudo apt-get update && sudo apt-get install -y musl-tools
          cp "$(scripts/optimize.sh "$TRIPLE")" "$TRIPLE"
      - name: Make the release build
        if: runner.os == 'macOS'
        run: |
          cargo build --release --locked --bin oncegate --target "$TRIPLE"
          cp "target/$TRIPLE/release/oncegate" "$TRIPLE"
        env:
          MACOSX_DEPLOYMENT_TARGET: "13.0"
      - uses: actions/upload-artifact@v4
        with:
          name: binary-${{ matrix.target }}
          path: ${{ matrix.target }}

  pack:
    needs: binary
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with: { python-version: "3.11" }
      - uses: actions/setup-node@v5
        with: { node-version: 24 }
      - uses: actions/download-artifact@v5
        with: { pattern: binary-*, path: binaries, merge-multiple: true }
      - run: rustup toolchain install && cargo install --locked mdbook --version '^0.5'
      - run: sudo apt-get update && sudo apt-get install -y musl rpm
      - name: Name the repository, which trusted publishing compares with its own
        run: npm pkg set "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git"
        working-directory: packaging/npm
      - run: |
          chmod +x binaries/*
          for file in binaries/*; do all+=(--with "${file#*/}=$file"); done
          scripts/release.sh --binary binaries/x86_64-unknown-linux-gnu "${all[@]}" --out release
          scripts/release/check-packages.sh --binary binaries/x86_64-unknown-linux-gnu
          packaging/notices.py >notices
          sudo NOTICES=notices scripts/check-image.sh binaries/x86_64-unknown-linux-gnu
      - uses: actions/upload-artifact@v4
        with: { name: release, path: release }

  run:
    needs: pack
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { name: release, path: release }
      - run: |
          python3 -m venv wheel
          wheel/bin/pip install --no-index --find-links release oncegate-server
          scripts/release/check-dev.sh "$PWD/wheel/bin/oncegate-server"
          npm install --global --prefix npm ./release/*.tgz
          scripts/release/check-dev.sh "$PWD/npm/bin/oncegate-server"
      - name: Run from the .deb and the .rpm
        if: runner.os == 'Linux'
        run: |
          sudo apt-get install -y ./release/*_"$(dpkg --print-architecture)".deb
          scripts/release/check-dev.sh /usr/bin/oncegate
          docker run --rm --volume "$PWD:/src" redhat/ubi8 sh -ec 'dnf install -y /src/release/*."$(uname -m)".rpm
            /src/scripts/release/check-dev.sh /usr/bin/oncegate'
      - name: Run on Alpine and RHEL 8
        if: runner.os == 'Linux'
        run: |
          tar -xzf release/*-"$(uname -m)"-unknown-linux-gnu.tar.gz
          docker run --rm --volume "$PWD:/src" redhat/ubi8 sh -c '/src/scripts/release/check-dev.sh /src/*-gnu/oncegate'
          docker run --rm --volume "$PWD:/src" python:3-alpine sh -ec 'apk add curl
            pip install --no-index --find-links /src/release oncegate-server
            /src/scripts/release/check-dev.sh oncegate-server'
