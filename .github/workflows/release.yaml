# This workflow has not run yet. Only actionlint has checked it.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
# A release uses no cache, so that it depends only on its commit. Each program has its own runner instead.
jobs:
  linux:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The program needs the glibc of this system, or a newer one.
    container: rust:1.100.1-bookworm
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: make dist PGO=1
      - uses: actions/upload-artifact@v4
        with: { name: "${{ matrix.runner }}", path: target/dist/tombolo-* }
  macos:
    runs-on: macos-15
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: |
          cargo build --profile dist --locked --package tombolo
          name=tombolo-${GITHUB_REF_NAME#v}-macos-arm64
          mkdir "$name"
          cp target/dist/tombolo LICENSE "$name"
          "$name/tombolo" --version
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v4
        with: { name: macos, path: tombolo-*.tar.gz }
  publish:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v5
        with: { path: target/dist, merge-multiple: true }
      - run: make publish
        env:
          GH_TOKEN: ${{ github.token }}
