# This workflow has not run yet. Only actionlint has checked it.
name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  ci:
    # The runner has rustup and containerd.
    runs-on: ubuntu-26.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/setup-python@v6
        with: { python-version-file: .python-version }
      - uses: actions/setup-go@v6
        with: { go-version-file: tests/kubernetes/go/newest/go.mod, cache: false }
      # Only main writes the cache, so that a pull request cannot change what others build from.
      - uses: Swatinem/rust-cache@v2
        with: { save-if: "${{ github.ref == 'refs/heads/main' }}" }
      # The tests create network namespaces and Kubernetes nodes, so they run as root.
      - run: sudo env PATH="$PATH" RUSTUP_HOME="$HOME/.rustup" CARGO_HOME="$HOME/.cargo" CARGO_INCREMENTAL=0 make ci
      - run: sudo chown -R "$USER" target "$HOME/.cargo"
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: Swatinem/rust-cache@v2
        with: { save-if: "${{ github.ref == 'refs/heads/main' }}" }
      - run: cargo run --locked --package tombolo -- --version
