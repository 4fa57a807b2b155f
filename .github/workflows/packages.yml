name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup component add llvm-tools
          apt-get update
          apt-get install -y --no-install-recommends wrk
          python3 benches/end_to_end/train.py
          python3 deploy/packages/build.py --profile dist --trained target/mmapd.profdata
          python3 deploy/packages/crates.py
      - uses: actions/upload-artifact@v4
        with:
          name: mmapd-${{ github.ref_name }}
          path: |
            target/packages
            target/crates
          if-no-files-found: error
