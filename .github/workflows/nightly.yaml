# This workflow has not run yet. Only actionlint has checked it.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  groups:
    runs-on: ubuntu-26.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - id: list
        run: echo "names=$(make parts | awk '/^nightly-/ { print $1 }' | jq --raw-input . | jq --slurp --compact-output .)" >> "$GITHUB_OUTPUT"
  group:
    needs: groups
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.groups.outputs.names) }}
    runs-on: ubuntu-26.04
    timeout-minutes: 360
    steps:
      # Some parts build the previous release.
      - uses: actions/checkout@v5
        with: { persist-credentials: false, fetch-depth: 0 }
      - uses: actions/setup-python@v6
        with: { python-version-file: .python-version }
      - uses: actions/setup-go@v6
        with: { go-version-file: tests/kubernetes/go/newest/go.mod, cache: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      # The tests create network namespaces and Kubernetes nodes, so they run as root.
      - run: sudo env PATH="$PATH" RUSTUP_HOME="$HOME/.rustup" CARGO_HOME="$HOME/.cargo" CARGO_INCREMENTAL=0 make "$GROUP"
        env:
          GROUP: ${{ matrix.name }}
  kind:
    # The runner has Docker, kind and kubectl.
    runs-on: ubuntu-26.04
    timeout-minutes: 160
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: make walkthrough-kind
