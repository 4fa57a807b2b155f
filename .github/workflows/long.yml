name: Long checks

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        shell: bash
        run: |
          stages=$(bash .ci/long --list | cut -d ' ' -f 1 | jq -Rnc '[inputs]')
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The same machine as for .ci/run, in ci.yml.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # Some stages build earlier releases.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - if: matrix.stage == 'miri'
        run: rustup toolchain install nightly --profile minimal --component miri,rust-src
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy
          bash .ci/long "$STAGE"
        env:
          STAGE: ${{ matrix.stage }}
          # Docker lets every user of a container bind every port.
          ALLOW_SKIP: privileged-ports
