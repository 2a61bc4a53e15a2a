# The packages for Debian and Fedora and their kin: `make packages` builds them.
name: ovnd
arch: ${GOARCH}
version: ${VERSION}
section: net
maintainer: ovnd <ovnd@users.noreply.github.com>
description: |
  Overlay networks without root.
  A rootless Docker Swarm node whose network runs in user space.
homepage: https://github.com/ovnd/ovnd
license: Apache-2.0
contents: # packages.sh makes bin/package
  - {src: bin/ovnd, dst: /usr/bin/ovnd, file_info: {mode: 0755}}
  - {src: bin/package/ovnd.service, dst: /usr/lib/systemd/user/ovnd.service}
  - {src: bin/package/man/*.1.gz, dst: /usr/share/man/man1/}
  - {src: bin/package/ovnd.bash, dst: /usr/share/bash-completion/completions/ovnd}
  - {src: bin/package/ovnd.fish, dst: /usr/share/fish/vendor_completions.d/ovnd.fish}
  - {src: bin/package/ovnd.zsh, dst: /usr/share/zsh/vendor-completions/_ovnd, packager: deb}
  - {src: bin/package/ovnd.zsh, dst: /usr/share/zsh/site-functions/_ovnd, packager: rpm}
  - {src: packaging/apparmor/ovnd, dst: /usr/share/ovnd/apparmor, packager: deb, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/ovnd/copyright, packager: deb}
  - {src: LICENSE, dst: /usr/share/licenses/ovnd/LICENSE, packager: rpm, type: license}
overrides:
  deb:
    scripts: {postinstall: packaging/apparmor/postinst, preremove: packaging/apparmor/prerm}
    recommends: [ca-certificates]
  rpm:
    recommends: [ca-certificates]
