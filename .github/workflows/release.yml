# Builds each program on its own kind of machine, and drafts a release for a tag such as v0.5.0.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    strategy:
      matrix:
        include:
          - {platform: linux-x86_64, target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04, features: servers}
          - {platform: linux-aarch64, target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm, features: servers}
          - {platform: darwin-aarch64, target: aarch64-apple-darwin, runner: macos-15, features: ""}
          - {platform: darwin-x86_64, target: x86_64-apple-darwin, runner: macos-15, features: ""}
    runs-on: ${{ matrix.runner }}
    env:
      TARGET: ${{ matrix.target }}
      FEATURES: ${{ matrix.features }}
      # Where the program looks for the programs of other platforms.
      GANTRY_RELEASES: ${{ github.server_url }}/${{ github.repository }}/releases
    steps:
      - uses: actions/checkout@v4
      - run: rustup update stable && rustup target add "$TARGET"
      - run: cargo build --locked --release -p clusterctl --target "$TARGET" --no-default-features --features "$FEATURES"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.platform }}
          path: target/${{ matrix.target }}/release/clusterctl
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: programs
      - run: rustup update stable && cargo xtask release --programs programs
        env:
          # The install script gets this address.
          GANTRY_RELEASES: ${{ github.server_url }}/${{ github.repository }}/releases
      - name: Check that the tag is the version
        run: test -f "target/dist/gantry_${GITHUB_REF_NAME#v}_amd64.deb"
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." target/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
