#!/usr/bin/env bash
# A listener's mount_point is meant to be invisible to its clients. Mosquitto 2.0.11 (Debian 12) adds it to their topics and filters,
# but does not remove it on delivery. A subscriber to a/b receives the topic site/a/b, which does not match its filter.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download {mosquitto,mosquitto-clients,libmosquitto1}=2.0.11-1.2+deb12u2 libcjson1 libdlt2 libwebsockets17 libwrap0 libev4 libuv1 libnsl2 \
  >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*)
export LD_LIBRARY_PATH

printf 'user %s\nlistener 0 socket\nallow_anonymous true\nmount_point site/\n' "$(id -un)" >conf
timeout 30 usr/sbin/mosquitto -c conf 2>log &
trap 'kill $!; rm -rf "$dir"' EXIT
for _ in {1..50}; do [ -S socket ] || sleep 0.1; done
usr/bin/mosquitto_pub --unix socket -t a/b -m x -q 1 -r
usr/bin/mosquitto_sub --unix socket -t a/b -v -C 1 -W 5 | tee got
echo 'site/a/b x' | diff - got && echo 'as described'
