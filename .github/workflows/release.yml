# Publishes a tagged version. CONTRIBUTING.md lists what the registries need first.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # The oldest runners give the binary the lowest glibc requirement.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with: { python-version: "3.11" }
      - uses: actions/setup-node@v5
        with: { node-version: 24 }
      - name: Check that the tag names this version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install && rustup component add llvm-tools
      - run: cargo install --locked mdbook --version '^0.5'
      - run: scripts/release.sh --out release
      - run: scripts/check-packages.sh --binary target/optimized/dist/oncegate
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: |
            release/*.tar.gz*
            release/*.whl

  # Each registry has its own job, so that a failed upload can be repeated alone.
  pypi:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    permissions: { contents: read, id-token: write }
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { path: release, merge-multiple: true }
      - run: pipx run build --outdir dist sdk/python && cp release/*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with: { skip-existing: true }

  npm:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    strategy:
      fail-fast: false
      matrix:
        pack:
          - packaging/npm.sh release release/*.tar.gz
          - cd sdk/typescript && npm ci && npm pack --pack-destination ../../release
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { path: release, merge-multiple: true }
      - run: ${{ matrix.pack }}
      - run: |
          registry=$(npm config get registry)
          npm config set "${registry#https:}:_authToken=$NPM_TOKEN"
          npm publish ./release/*.tgz
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}

  crates:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install && cargo publish --workspace --locked
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  maven:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 17
          server-id: release
          server-username: MAVEN_USER
          server-password: MAVEN_TOKEN
      - run: mvn --batch-mode -f sdk/java deploy "-DaltDeploymentRepository=release::$MAVEN_URL"
        env:
          MAVEN_URL: ${{ vars.MAVEN_URL }}
          MAVEN_USER: ${{ vars.MAVEN_USER }}
          MAVEN_TOKEN: ${{ secrets.MAVEN_TOKEN }}

  image-and-chart:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    steps:
      - uses: actions/checkout@v5
      - run: |
          image=$OCI_PREFIX/oncegate:${GITHUB_REF_NAME#v}
          docker build --file deploy/Containerfile --build-arg "ONCEGATE_COMMIT=${GITHUB_SHA:0:12}" --tag "$image" .
          docker login "${OCI_PREFIX%%/*}" --username "$OCI_USER" --password-stdin <<<"$OCI_TOKEN"
          docker push "$image"
          yq --inplace '.image.repository = strenv(OCI_PREFIX) + "/oncegate"' deploy/helm/oncegate/values.yaml
          helm package deploy/helm/oncegate
          helm push oncegate-*.tgz "oci://$OCI_PREFIX/charts"
        env:
          OCI_PREFIX: ${{ vars.OCI_PREFIX }}
          OCI_USER: ${{ vars.OCI_USER }}
          OCI_TOKEN: ${{ secrets.OCI_TOKEN }}

  archives-and-go:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    permissions: { contents: write }
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { path: release, merge-multiple: true }
      - name: Tag the Go module
        run: git push origin "HEAD:refs/tags/sdk/go/$GITHUB_REF_NAME"
      - name: Take the notes from the changelog
        run: awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md > notes.md
      - run: gh release create "$GITHUB_REF_NAME" --notes-file notes.md release/*
        env:
          GH_TOKEN: ${{ github.token }}
