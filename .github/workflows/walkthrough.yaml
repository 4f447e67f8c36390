# This workflow has not run yet. Only actionlint has checked it.
name: walkthrough
on:
  push:
    branches: [main]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  kind:
    # The runner has Docker, kind and kubectl.
    runs-on: ubuntu-24.04
    timeout-minutes: 160
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: make walkthrough-kind
