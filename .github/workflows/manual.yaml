# This workflow has not run yet. Only actionlint has checked it. It needs GitHub Pages with the source "GitHub Actions".
name: manual
on:
  workflow_dispatch:
permissions:
  contents: read
jobs:
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: make manual
      - uses: actions/upload-pages-artifact@v4
        with: { path: target/manual/site }
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions: { pages: write, id-token: write }
    environment: github-pages
    steps:
      - uses: actions/deploy-pages@v4
