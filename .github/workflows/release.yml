name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The .deb and the .rpm require the C library of this distribution. podman needs the privileges.
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      - run: apt-get update && apt-get install -y --no-install-recommends busybox-static dpkg-dev flex make pkg-config podman rpm
      - run: conf/packaging/build deb rpm tar image chart
        env:
          WEFT_TAG: ${{ github.ref_name }}
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Weft $GITHUB_REF_NAME" --notes "See CHANGELOG.md." ./*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
