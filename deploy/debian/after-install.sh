#!/bin/sh
set -e
systemd-sysusers millrace.conf 2>/dev/null || id millrace >/dev/null 2>&1 ||
  useradd --system --home-dir /var/lib/millrace --no-create-home --shell /usr/sbin/nologin millrace
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  if [ -e /run/millrace-upgrade ]; then
    rm /run/millrace-upgrade
    systemctl try-restart millrace.service
  else
    systemctl enable --now millrace.service
  fi
fi
