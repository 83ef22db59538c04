# Publishes the searchable manual. In the repository's settings, the source of Pages must be "GitHub Actions".
name: manual
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
concurrency: manual

jobs:
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: manual
          create-args: -c conda-forge mdbook=0.5.2
      - run: micromamba run -n manual scripts/ci/manual.sh target/manual
      - uses: actions/upload-pages-artifact@v4
        with: { path: target/manual }

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
