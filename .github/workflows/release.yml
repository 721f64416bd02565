# packaging/release.py has the steps.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/test.yml

  build:
    strategy:
      fail-fast: false
      matrix:
        goal: [packages, packages-fips]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      # A build on a newer system than Debian 12 needs a glibc that RHEL 9 lacks.
      image: rust:1.100-bookworm
      # The profile-guided optimisation must train on io_uring, which Docker's default refuses.
      options: --init --privileged --volume /build
    env:
      FLOWSTONE_BUILD: /build
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: python3 packaging/release.py build "$GOAL"
        env:
          GOAL: ${{ matrix.goal }}
      - uses: actions/upload-artifact@v5
        with:
          name: release-${{ matrix.goal }}-${{ runner.arch }}
          path: release-files
          if-no-files-found: error
          # A job that is run again replaces its files.
          overwrite: true

  # The runner has Docker.
  check:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*-${{ runner.arch }}
          path: release-files
          merge-multiple: true
      - run: python3 packaging/release.py check

  # Only this job may write. It compiles nothing, so no dependency's code runs with its token. The runner has gh and skopeo.
  publish:
    needs: [gate, check]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write # the release
      packages: write # the image
      id-token: write # the certificate that signs the attestations
      attestations: write
    env:
      REGISTRY: ghcr.io
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          path: release-files
          merge-multiple: true
      - id: push
        run: python3 packaging/release.py push
      # Only GitHub Enterprise Cloud attests in a private repository. There, set the repository's variable ATTEST to true.
      - id: attest-files
        if: ${{ !github.event.repository.private || vars.ATTEST == 'true' }}
        uses: actions/attest@v4
        with:
          subject-checksums: ${{ steps.push.outputs.checksums }}
      - if: steps.attest-files.outcome == 'success'
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
      - run: python3 packaging/release.py publish --digest "$DIGEST" --attestation "$ATTESTATION"
        env:
          DIGEST: ${{ steps.push.outputs.digest }}
          ATTESTATION: ${{ steps.attest-files.outputs.bundle-path }}
