# The packages of the small program: `make packages-guest` builds them. It takes the place of the full one.
name: ovnd-guest
arch: ${GOARCH}
version: ${VERSION}
section: net
maintainer: ovnd <ovnd@users.noreply.github.com>
description: |
  A guest of ovnd's overlay networks, or a sidecar.
  The commands of ovnd that need no node.
homepage: https://github.com/ovnd/ovnd
license: Apache-2.0
conflicts: [ovnd]
contents:
  - {src: bin/ovnd-guest, dst: /usr/bin/ovnd, file_info: {mode: 0755}}
  - {src: LICENSE, dst: /usr/share/doc/ovnd-guest/copyright, packager: deb}
  - {src: LICENSE, dst: /usr/share/licenses/ovnd-guest/LICENSE, packager: rpm, type: license}
