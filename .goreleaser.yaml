# SPDX-License-Identifier: Apache-2.0
# make dist builds all of this into dist/. make release also publishes it.
version: 2
project_name: hastate

before:
  hooks:
    - deploy/packages/completions.sh
    - deploy/packages/notices.sh bin/THIRD_PARTY_NOTICES

builds:
  - &build
    id: hanode
    main: ./cmd/hanode
    binary: hanode
    targets: [linux_amd64_v1, linux_arm64_v8.0]
    env: [CGO_ENABLED=0]
    flags: [-trimpath]
    ldflags:
      - -s -w
      - -X github.com/hastate/hastate/internal/base/build.version=v{{ .Version }}
      - -X github.com/hastate/hastate/internal/base/build.checkout={{ envOrDefault "CHECKOUT" .FullCommit }}
    mod_timestamp: "{{ .CommitTimestamp }}"
  - <<: *build
    id: hactl
    main: ./cmd/hactl
    binary: hactl
  - <<: *build
    id: hactl-desktop
    main: ./cmd/hactl
    binary: hactl
    targets: [darwin_amd64_v1, darwin_arm64_v8.0, windows_amd64_v1]
  - <<: *build
    id: hanode-desktop # for hanode gate
    targets: [darwin_amd64_v1, darwin_arm64_v8.0, windows_amd64_v1]

archives:
  - id: hastate
    ids: [hanode, hactl]
    files:
      - LICENSE
      - {src: bin/THIRD_PARTY_NOTICES, strip_parent: true}
      - README.md
      - {src: bin/completions, dst: completions}
      - {src: deploy/packages/hanode.service, dst: systemd/hanode.service}
      - {src: deploy/packages/hanode@.service, dst: systemd/hanode@.service}
      - {src: deploy/packages/hanode-gate.service, dst: systemd/hanode-gate.service}
      - {src: deploy/packages/hanode-nvidia.service, dst: systemd/hanode-nvidia.service}
      - {src: deploy/packages/hanode-weights@.service, dst: systemd/hanode-weights@.service}
      - {src: deploy/packages/gpu.conf, dst: systemd/gpu.conf}
      - {src: deploy/packages/docker.conf, dst: systemd/docker.conf}
      - {src: deploy/packages/podman.conf, dst: systemd/podman.conf}
      - {src: deploy/packages/hanode-podman.socket, dst: systemd/hanode-podman.socket}
      - {src: deploy/packages/hanode-podman.service, dst: systemd/hanode-podman.service}
      - {src: deploy/packages/hanode.yaml, dst: hanode.yaml}
  - id: hactl
    ids: [hactl-desktop, hanode-desktop]
    name_template: "hactl_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    format_overrides: [{goos: windows, formats: [zip]}]
    files: [LICENSE, {src: bin/THIRD_PARTY_NOTICES, strip_parent: true}]

nfpms:
  - ids: [hanode, hactl]
    formats: [deb, rpm]
    description: High availability for AI model servers
    homepage: https://github.com/hastate/hastate
    maintainer: The hastate project
    license: Apache-2.0
    section: net
    contents:
      - {src: deploy/packages/hanode.service, dst: /usr/lib/systemd/system/hanode.service}
      - {src: deploy/packages/hanode@.service, dst: /usr/lib/systemd/system/hanode@.service}
      - {src: deploy/packages/hanode-gate.service, dst: /usr/lib/systemd/system/hanode-gate.service}
      - {src: deploy/packages/hanode-nvidia.service, dst: /usr/lib/systemd/system/hanode-nvidia.service}
      - {src: deploy/packages/hanode-weights@.service, dst: /usr/lib/systemd/system/hanode-weights@.service}
      - {src: deploy/packages/keepalived-cpu.conf, dst: /usr/lib/systemd/system/keepalived.service.d/hastate.conf}
      - {src: deploy/packages/gpu.conf, dst: /usr/share/hastate/gpu.conf}
      - {src: deploy/packages/docker.conf, dst: /usr/share/hastate/docker.conf}
      - {src: deploy/packages/podman.conf, dst: /usr/share/hastate/podman.conf}
      - {src: deploy/packages/hanode-podman.socket, dst: /usr/lib/systemd/system/hanode-podman.socket}
      - {src: deploy/packages/hanode-podman.service, dst: /usr/lib/systemd/system/hanode-podman.service}
      - {src: deploy/packages/needrestart.conf, dst: /etc/needrestart/conf.d/hanode.conf, type: config|noreplace}
      - {src: bin/THIRD_PARTY_NOTICES, dst: /usr/share/hastate/THIRD_PARTY_NOTICES}
      - {dst: /usr/share/hastate, type: dir}
      - {dst: /etc/hanode, type: dir, file_info: {group: hanode, mode: 0750}}
      - src: deploy/packages/hanode.yaml
        dst: /etc/hanode/hanode.yaml
        type: config|noreplace
        file_info: {group: hanode, mode: 0640}
      - {src: bin/completions/bash/*, dst: /usr/share/bash-completion/completions/}
      - {src: bin/completions/fish/*, dst: /usr/share/fish/vendor_completions.d/}
      - {src: bin/completions/zsh/*, dst: /usr/share/zsh/vendor-completions/, packager: deb}
      - {src: bin/completions/zsh/*, dst: /usr/share/zsh/site-functions/, packager: rpm}
      - {src: LICENSE, dst: /usr/share/doc/hastate/copyright, packager: deb}
      - {src: LICENSE, dst: /usr/share/licenses/hastate/LICENSE, type: license, packager: rpm}
    scripts:
      preinstall: deploy/packages/preinstall.sh
      postinstall: deploy/packages/postinstall.sh
      preremove: deploy/packages/preremove.sh
      postremove: deploy/packages/postremove.sh
    overrides:
      deb:
        dependencies: [passwd]
      rpm:
        dependencies: [/usr/sbin/useradd]

# An SPDX file for each archive. The packages and the image have the same binaries.
sboms:
  - artifacts: archive
    env: [SYFT_CHECK_FOR_APP_UPDATE=false]

checksum:
  name_template: checksums.txt
  extra_files: &chart-and-wheel
    - glob: bin/release/*.tgz
    - glob: bin/release/*.whl

snapshot:
  version_template: '{{ .Env.VERSION }}-snapshot.g{{ printf "%.12s" (envOrDefault "CHECKOUT" .FullCommit) }}'

changelog:
  disable: true

release:
  github: {owner: hastate, name: hastate}
  prerelease: auto
  extra_files: *chart-and-wheel
  replace_existing_artifacts: true # so that a failed publication can be repeated
  header: See [CHANGELOG.md](https://github.com/hastate/hastate/blob/{{ .Tag }}/CHANGELOG.md).
