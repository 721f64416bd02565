name: All tests

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # All parts together take longer than the six hours that a job may run, so each part is a job.
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        working-directory: tools/testing/gate
        run: python3 -c 'import json, parts; print("names=" + json.dumps(list(parts.ALL)))' >>"$GITHUB_OUTPUT"

  test:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # The tests need io_uring, loop devices, network namespaces, and a file system that is no overlay.
      options: --init --privileged --volume /dev:/dev --volume /build --volume /usr/local/lib/android:/unused/android --volume /usr/share/dotnet:/unused/dotnet
    env:
      FLOWSTONE_BUILD: /build
    steps:
      # GitHub promises only 14 GB of disk, and the runner's image has SDKs that no test uses.
      - run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v5
        with:
          # The tests of upgrades build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      # tools/testing/clients/setup.sh installs the rest. Without these three, it leaves tests out.
      - uses: actions/setup-node@v6
        with:
          node-version-file: tools/testing/clients/node/package.json
          package-manager-cache: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: tools/testing/clients/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make test-all ONLY="$PART"
        env:
          PART: ${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: test-logs-${{ matrix.part }}
          path: /build/test-logs
