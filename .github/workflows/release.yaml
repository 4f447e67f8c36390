# This workflow has not run yet. Only actionlint has checked it.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
  packages: write
jobs:
  publish:
    # The program needs the glibc of this system, or a newer one.
    runs-on: ubuntu-22.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: make dist-all
      - run: make publish
        env:
          GH_TOKEN: ${{ github.token }}
