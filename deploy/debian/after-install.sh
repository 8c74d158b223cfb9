#!/bin/sh
set -e
systemd-sysusers millrace.conf 2>/dev/null || id millrace >/dev/null 2>&1 ||
  useradd --system --home-dir /var/lib/millrace --no-create-home --shell /usr/sbin/nologin millrace
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  systemctl enable millrace.service
  systemctl restart millrace.service # restart, not start, so that an upgrade runs the new binary
fi
