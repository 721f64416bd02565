name: Packages and image

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        target: [packages, packages-fips, image]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      # A build on a newer system than Debian 12 needs a glibc that RHEL 9 lacks.
      image: rust:1.95-bookworm
      # The profile-guided optimisation must train on io_uring, which Docker's default refuses.
      options: --init --privileged --volume /build
    env:
      FLOWSTONE_BUILD: /build
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag is the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup component add llvm-tools
      - run: make "$GOAL"
        env:
          GOAL: ${{ matrix.target }}
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.target }}-${{ runner.arch }}-${{ github.ref_name }}
          path: /build/${{ matrix.target == 'image' && 'flowstone-image.tar' || 'packages' }}
          if-no-files-found: error
