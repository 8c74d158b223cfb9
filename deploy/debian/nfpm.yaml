# Defines the Debian and RPM packages. tools/release builds them and sets BINARY and MANUAL.
name: millrace
arch: ${ARCH}
version: ${VERSION}
section: net
priority: optional
maintainer: The Millrace authors <millrace@millrace.example>
description: |
  MQTT broker with durable queues
  Supports MQTT 3.1.1 and 5.0 over TCP, TLS and WebSocket, durable queues
  with consumer groups, and clustering for high availability.
license: Apache-2.0
recommends: [ca-certificates]
contents:
  - {src: "${BINARY}", dst: /usr/bin/millrace, expand: true, file_info: {mode: 0755}}
  - {src: deploy/debian/millrace.yaml, dst: /etc/millrace/millrace.yaml, type: config|noreplace, file_info: {mode: 0644}}
  - {src: deploy/debian/millrace.service, dst: /usr/lib/systemd/system/millrace.service, file_info: {mode: 0644}}
  - {src: deploy/debian/sysusers.conf, dst: /usr/lib/sysusers.d/millrace.conf, file_info: {mode: 0644}}
  - {src: docs/*.md, dst: /usr/share/doc/millrace/, file_info: {mode: 0644}}
  - {src: docs/get-started/*.md, dst: /usr/share/doc/millrace/get-started/, file_info: {mode: 0644}}
  - {src: docs/messaging/*.md, dst: /usr/share/doc/millrace/messaging/, file_info: {mode: 0644}}
  - {src: docs/security/*.md, dst: /usr/share/doc/millrace/security/, file_info: {mode: 0644}}
  - {src: docs/high-availability/*.md, dst: /usr/share/doc/millrace/high-availability/, file_info: {mode: 0644}}
  - {src: docs/integrations/*.md, dst: /usr/share/doc/millrace/integrations/, file_info: {mode: 0644}}
  - {src: docs/operations/*.md, dst: /usr/share/doc/millrace/operations/, file_info: {mode: 0644}}
  - {src: docs/reference/*.md, dst: /usr/share/doc/millrace/reference/, file_info: {mode: 0644}}
  - {src: docs/internals/*.md, dst: /usr/share/doc/millrace/internals/, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/millrace/copyright, file_info: {mode: 0644}}
  - {src: "${MANUAL}/man/*.gz", dst: /usr/share/man/man1/, expand: true}
  - {src: "${MANUAL}/completions/millrace.bash", dst: /usr/share/bash-completion/completions/millrace, expand: true}
  - {src: "${MANUAL}/completions/millrace.fish", dst: /usr/share/fish/vendor_completions.d/millrace.fish, expand: true}
  - {src: "${MANUAL}/completions/_millrace", dst: /usr/share/zsh/vendor-completions/_millrace, expand: true, packager: deb}
  - {src: "${MANUAL}/completions/_millrace", dst: /usr/share/zsh/site-functions/_millrace, expand: true, packager: rpm}
scripts:
  postinstall: deploy/debian/after-install.sh
  preremove: deploy/debian/before-remove.sh
