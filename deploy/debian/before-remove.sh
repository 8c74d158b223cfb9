#!/bin/sh
set -e
# Stop the service only on removal. On an upgrade, after-install.sh restarts it with the new binary.
if [ "$1" = remove ] || [ "$1" = 0 ]; then
  [ ! -d /run/systemd/system ] || systemctl disable --now millrace.service
elif [ -d /run/systemd/system ]; then
  touch /run/millrace-upgrade # tells after-install.sh to leave a stopped or disabled service alone
fi
