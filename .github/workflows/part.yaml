# SPDX-License-Identifier: Apache-2.0
# One part of .ci/run, for the other workflows.
name: Part

on:
  workflow_call:
    inputs:
      part:
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # .ci/run installs Debian packages as root, and some tests create namespaces and mounts.
    # Their overlays are in /tmp, which therefore cannot be on the container's own overlay.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the compatibility checks build the last release
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -qq && apt-get install -qq -y python3-venv libatomic1
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run "$PART"
        env:
          PART: ${{ inputs.part }}
