# Publishes a tagged version. CONTRIBUTING.md lists what the registries need first.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/tests.yml

  build:
    needs: tests
    uses: ./.github/workflows/packages.yml

  # Each registry has its own job, so that a failed upload can be repeated alone.
  pypi:
    needs: build
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        # PyPI allows one pending publisher for a workflow and an environment.
        include:
          - { environment: release, build: pipx run build --outdir dist sdk/python }
          - { environment: release-server, build: mkdir dist && cp release/*.whl dist }
    environment: ${{ matrix.environment }}
    permissions: { contents: read, id-token: write }
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { name: release, path: release }
      - run: ${{ matrix.build }}
      - uses: pypa/gh-action-pypi-publish@release/v1
        with: { skip-existing: true }

  npm:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    # Trusted publishing needs no stored token.
    permissions: { contents: read, id-token: write }
    strategy:
      fail-fast: false
      matrix:
        publish:
          - npm publish ./release/*.tgz
          - |
            cd sdk/typescript
            npm ci
            npm pkg set "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git"
            npm publish
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with: { node-version: 24 }
      - uses: actions/download-artifact@v5
        with: { name: release, path: release }
      - run: ${{ matrix.publish }}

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
          server-id: central
          server-username: MAVEN_USER
          server-password: MAVEN_TOKEN
      - run: |
          packaging/maven.sh "$MAVEN_GROUP" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          mvn --batch-mode -f sdk/java --activate-profiles central deploy
          mvn --batch-mode -f sdk/java/spring-boot-starter --activate-profiles central deploy
        env:
          MAVEN_GROUP: ${{ vars.MAVEN_GROUP }}
          MAVEN_GPG_KEY: ${{ secrets.MAVEN_GPG_KEY }}
          MAVEN_GPG_PASSPHRASE: ${{ secrets.MAVEN_GPG_PASSPHRASE }}
          MAVEN_USER: ${{ vars.MAVEN_USER }}
          MAVEN_TOKEN: ${{ secrets.MAVEN_TOKEN }}

  image-and-chart:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { pattern: binary-*-gnu, path: binaries, merge-multiple: true }
      - uses: docker/setup-qemu-action@v3
      - run: rustup toolchain install
      - name: Build the image for both architectures, around the released binaries
        run: |
          for pair in x86_64:amd64 aarch64:arm64; do
            install -D "binaries/${pair%:*}-unknown-linux-gnu" "$RUNNER_TEMP/build/src/target/optimized/dist/oncegate"
            packaging/notices.py "${pair%:*}-unknown-linux-gnu" >"$RUNNER_TEMP/build/src/THIRD-PARTY-NOTICES"
            buildah build --platform "linux/${pair#*:}" --build-context "build=$RUNNER_TEMP/build" \
              --file deploy/Containerfile --manifest oncegate .
          done
      - run: |
          docker login "${OCI_PREFIX%%/*}" --username "$OCI_USER" --password-stdin <<<"$OCI_TOKEN"
          buildah manifest push --all oncegate "docker://$OCI_PREFIX/oncegate:${GITHUB_REF_NAME#v}"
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
        with: { name: release, path: release }
      - name: Tag the Go modules
        run: |
          packaging/go-module.sh "${GITHUB_SERVER_URL#https://}/$GITHUB_REPOSITORY"
          git -c user.name="$GITHUB_ACTOR" -c user.email= commit --all --message "go: use the public module paths"
          for module in sdk/go sdk/go/once*; do
            git push origin "HEAD:refs/tags/$module/$GITHUB_REF_NAME"
          done
      - name: Take the notes from the changelog
        run: awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md > notes.md
      - run: gh release create "$GITHUB_REF_NAME" --notes-file notes.md release/*
        env:
          GH_TOKEN: ${{ github.token }}
