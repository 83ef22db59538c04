# Runs .ci/run. A release publishes nothing unless the full run has passed on its tag.
name: tests
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    container:
      # .ci/install needs Debian, and the fault tests need namespaces, TUN and loop devices.
      image: node:20-bookworm
      options: --privileged --init --cgroupns host --volume /dev:/dev
    env:
      EXHAUSTIVE: ${{ github.ref_type == 'tag' && '1' || '' }}
      # The rig limits its nodes below a group that holds no process.
      RIG_CGROUP: /sys/fs/cgroup/rig
    steps:
      - uses: actions/checkout@v5
        # The compatibility tests take released libraries from the history.
        with: { fetch-depth: 0 }
      - uses: mamba-org/setup-micromamba@v2
        with: { micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none }
      - name: Install Rust and Python's tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq && apt-get install -y -qq python3-dev python3-pip python3-venv zstd
          curl -fsS https://sh.rustup.rs | sh -s -- -y --default-toolchain none
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - run: mkdir "$RIG_CGROUP"
      - run: rustup toolchain install && .ci/run
