# A release: static binaries, archives, packages and an image for Linux, and archives for macOS and
# Windows, each for both architectures. For Linux also the same files of the small program, ovnd-guest.
#   goreleaser check && goreleaser release --snapshot --clean
version: 2
project_name: ovnd
dist: bin/dist # git ignores bin, so that a release is not "dirty"

before:
  hooks:
    - packaging/packages.sh

builds:
  - id: ovnd
    main: ./cmd/ovnd
    binary: ovnd
    env: [CGO_ENABLED=0]
    goos: [linux]
    goarch: [amd64, arm64]
    flags: [-trimpath]
    ldflags: ["-s -w"]
    mod_timestamp: "{{ .CommitTimestamp }}"
    hooks:
      post:
        - cmd: mkdir -p packaging/image
        - cmd: go run ./packaging/rootfs -o packaging/image/rootfs-{{ .Arch }}.tar {{ .Path }}
          # Build rootfs for this machine, not for the target.
          env: [GOOS=, GOARCH=, GOAMD64=, GOARM64=]
  - id: guest # the same program: there it is a guest, and a client of ssh:// hosts
    main: ./cmd/ovnd
    binary: ovnd
    env: [CGO_ENABLED=0]
    goos: [darwin, windows]
    goarch: [amd64, arm64]
    flags: [-trimpath]
    ldflags: ["-s -w"]
    mod_timestamp: "{{ .CommitTimestamp }}"
  - id: small # ovnd-guest, which is installed in place of the full program
    main: ./cmd/ovnd/ovnd-guest
    binary: ovnd
    env: [CGO_ENABLED=0]
    goos: [linux]
    goarch: [amd64, arm64]
    flags: [-trimpath]
    ldflags: ["-s -w"]
    mod_timestamp: "{{ .CommitTimestamp }}"
    hooks:
      post:
        - cmd: mkdir -p packaging/image
        - cmd: go run ./packaging/rootfs -guest -o packaging/image/rootfs-guest-{{ .Arch }}.tar {{ .Path }}
          # Build rootfs for this machine, not for the target.
          env: [GOOS=, GOARCH=, GOAMD64=, GOARM64=]

archives:
  - id: linux
    ids: [ovnd]
    formats: [tar.gz]
    name_template: "ovnd_{{ .Version }}_linux_{{ .Arch }}"
    files: [LICENSE, README.md, packaging/systemd/ovnd.service]
  - id: guest
    ids: [guest]
    formats: [tar.gz]
    format_overrides: [{goos: windows, formats: [zip]}]
    name_template: "ovnd_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    files: [LICENSE, README.md]
  - id: small
    ids: [small]
    formats: [tar.gz]
    name_template: "ovnd-guest_{{ .Version }}_linux_{{ .Arch }}"
    files: [LICENSE, README.md]

nfpms: # as packaging/nfpm.yaml and nfpm-guest.yaml
  - id: ovnd
    ids: [ovnd]
    formats: [deb, rpm]
    maintainer: ovnd <ovnd@users.noreply.github.com>
    description: Overlay networks without root
    homepage: https://github.com/ovnd/ovnd
    license: Apache-2.0
    section: net
    recommends: [ca-certificates]
    contents:
      - {src: bin/package/ovnd.service, dst: /usr/lib/systemd/user/ovnd.service}
      - {src: bin/package/man/*.1.gz, dst: /usr/share/man/man1/}
      - {src: bin/package/ovnd.bash, dst: /usr/share/bash-completion/completions/ovnd}
      - {src: bin/package/ovnd.fish, dst: /usr/share/fish/vendor_completions.d/ovnd.fish}
      - {src: bin/package/ovnd.zsh, dst: /usr/share/zsh/vendor-completions/_ovnd, packager: deb}
      - {src: bin/package/ovnd.zsh, dst: /usr/share/zsh/site-functions/_ovnd, packager: rpm}
      - {src: LICENSE, dst: /usr/share/doc/ovnd/copyright, packager: deb}
      - {src: packaging/apparmor/ovnd, dst: /usr/share/ovnd/apparmor, packager: deb}
    overrides:
      deb:
        scripts: {postinstall: packaging/apparmor/postinst, preremove: packaging/apparmor/prerm}
  - id: small
    ids: [small]
    package_name: ovnd-guest
    formats: [deb, rpm]
    maintainer: ovnd <ovnd@users.noreply.github.com>
    description: A guest of ovnd's overlay networks, or a sidecar
    homepage: https://github.com/ovnd/ovnd
    license: Apache-2.0
    section: net
    conflicts: [ovnd]
    contents:
      - {src: LICENSE, dst: /usr/share/doc/ovnd-guest/copyright, packager: deb}

checksum:
  name_template: checksums.txt

dockers:
  - &image
    image_templates: ["ghcr.io/ovnd/ovnd:{{ .Version }}-amd64"]
    ids: [ovnd]
    goarch: amd64
    use: buildx
    dockerfile: packaging/Dockerfile
    extra_files: [packaging/image/rootfs-amd64.tar]
    build_flag_templates:
      - --platform=linux/amd64
      - --build-arg=FILES=packaging/image
      - --label=org.opencontainers.image.source={{ .GitURL }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.licenses=Apache-2.0
  - <<: *image
    image_templates: ["ghcr.io/ovnd/ovnd:{{ .Version }}-arm64"]
    goarch: arm64
    extra_files: [packaging/image/rootfs-arm64.tar]
    build_flag_templates:
      - --platform=linux/arm64
      - --build-arg=FILES=packaging/image
      - --label=org.opencontainers.image.source={{ .GitURL }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.licenses=Apache-2.0
  - &small
    image_templates: ["ghcr.io/ovnd/ovnd-guest:{{ .Version }}-amd64"]
    ids: [small]
    goarch: amd64
    use: buildx
    dockerfile: packaging/Dockerfile.guest
    extra_files: [packaging/image/rootfs-guest-amd64.tar]
    build_flag_templates:
      - --platform=linux/amd64
      - --build-arg=FILES=packaging/image
      - --label=org.opencontainers.image.source={{ .GitURL }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.licenses=Apache-2.0
  - <<: *small
    image_templates: ["ghcr.io/ovnd/ovnd-guest:{{ .Version }}-arm64"]
    goarch: arm64
    extra_files: [packaging/image/rootfs-guest-arm64.tar]
    build_flag_templates:
      - --platform=linux/arm64
      - --build-arg=FILES=packaging/image
      - --label=org.opencontainers.image.source={{ .GitURL }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.licenses=Apache-2.0

docker_manifests:
  - name_template: "ghcr.io/ovnd/ovnd:{{ .Version }}"
    image_templates: &images
      - "ghcr.io/ovnd/ovnd:{{ .Version }}-amd64"
      - "ghcr.io/ovnd/ovnd:{{ .Version }}-arm64"
  - name_template: "ghcr.io/ovnd/ovnd:latest"
    image_templates: *images
  - name_template: "ghcr.io/ovnd/ovnd-guest:{{ .Version }}"
    image_templates: &smallImages
      - "ghcr.io/ovnd/ovnd-guest:{{ .Version }}-amd64"
      - "ghcr.io/ovnd/ovnd-guest:{{ .Version }}-arm64"
  - name_template: "ghcr.io/ovnd/ovnd-guest:latest"
    image_templates: *smallImages

changelog:
  use: git
  sort: asc
