# Attaches the files of a release to the run. RELEASING.md describes how to publish them.
name: Release files
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  files:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # buildah creates mounts.
      options: --init --privileged
      # The checkout belongs to the runner's user, and the container runs as root.
      env:
        GIT_CONFIG_COUNT: "1"
        GIT_CONFIG_KEY_0: safe.directory
        GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: deploy/release --out target/files
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/files
          if-no-files-found: error
