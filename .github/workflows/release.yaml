# SPDX-License-Identifier: Apache-2.0
# Pushing the tag vVERSION tests and publishes a release. See CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    outputs:
      parts: ${{ steps.parts.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      - run: make check-tag TAG="$GITHUB_REF_NAME"
      - run: make govulncheck
      - id: parts
        run: echo "parts=$(make -s release-parts | jq -Rc 'split(" ")')" >>"$GITHUB_OUTPUT"

  test:
    needs: check
    strategy:
      fail-fast: false # so that only a failed part has to run again
      matrix:
        part: ${{ fromJSON(needs.check.outputs.parts) }}
    uses: ./.github/workflows/part.yaml
    with:
      part: ${{ matrix.part }}

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Publish the archives, packages, chart, wheel, SBOMs and checksums
        run: make release
        env:
          GITHUB_TOKEN: ${{ github.token }}
      - name: Push the container image
        run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$TOKEN"
          deploy/container/publish.sh "docker://ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
        env:
          TOKEN: ${{ github.token }}
      - name: Push the chart
        run: |
          helm=$(testcluster/kubernetes/tools.sh helm)/helm
          "$helm" registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$TOKEN"
          "$helm" push bin/release/hastate-*.tgz "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
        env:
          TOKEN: ${{ github.token }}
