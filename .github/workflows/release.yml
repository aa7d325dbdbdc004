# Drafts a release for a tag such as v0.8.0. Each program is built on its own kind of machine. The draft appears as soon as those for
# Linux are built, and the clients for macOS are added to it if their build succeeds. `.ci/release` has the steps.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  # Where the install script and the program look for downloads.
  GANTRY_RELEASES: ${{ github.server_url }}/${{ github.repository }}/releases
jobs:
  linux:
    strategy:
      matrix:
        include:
          - {platform: linux-x86_64, runner: ubuntu-24.04}
          - {platform: linux-aarch64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: rustup update stable
      - run: .ci/release build ${{ matrix.platform }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.platform }}
          path: programs/${{ matrix.platform }}/clusterctl
  macos:
    strategy:
      matrix:
        platform: [darwin-aarch64, darwin-x86_64]
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v4
      - run: rustup update stable
      - run: .ci/release build ${{ matrix.platform }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.platform }}
          path: programs/${{ matrix.platform }}/clusterctl
  publish:
    needs: linux
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: programs
      - run: rustup update stable
      - run: .ci/release pack "$GITHUB_REF_NAME"
      - run: .ci/release publish "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
  publish-macos:
    needs: [publish, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: programs
      - run: rustup update stable
      - run: .ci/release pack "$GITHUB_REF_NAME"
      - run: .ci/release publish "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
