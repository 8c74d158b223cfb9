#!/usr/bin/env bash
# libmosquitto 2.0.11 (Debian 12) stores a second copy of a QoS 2 message that the broker resends after a reconnect.
# When the broker later reuses the packet identifier, the application receives that copy instead of the new message.
# Every later message with that identifier then arrives one use late.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download {mosquitto-clients,libmosquitto1}=2.0.11-1.2+deb12u2 libcjson1 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done

echo 'sent a b c, received a a b' >want
cat >show.py <<'END'
import socket, subprocess

server = socket.create_server(("127.0.0.1", 0))
client = subprocess.Popen(f"usr/bin/mosquitto_sub -h 127.0.0.1 -p {server.getsockname()[1]} -i device -c -q 2 -t t -C 3 -W 30".split(),
                          stdout=subprocess.PIPE, text=True)

def read(kind):
    first, size = conn.recv(2, socket.MSG_WAITALL)
    body = conn.recv(size, socket.MSG_WAITALL)
    return body if first >> 4 == kind else read(kind)

def publish(payload, dup=False):
    conn.sendall(bytes([0x34 | dup << 3, 6]) + b"\0\1t\0\1" + payload)
    read(5)  # PUBREC

for resumed in False, True:
    conn, _ = server.accept()
    read(1)  # CONNECT
    conn.sendall(bytes([0x20, 2, resumed, 0]))
    conn.sendall(b"\x90\3" + read(8)[:2] + b"\2")  # SUBACK
    if not resumed:
        publish(b"a")
        conn.close()  # as if the PUBREC had been lost
for payload in b"a", b"b", b"c":
    publish(payload, dup=payload == b"a")
    conn.sendall(b"\x62\2\0\1")  # PUBREL
    if payload != b"c":
        read(7)  # PUBCOMP
print("sent a b c, received", *client.communicate()[0].split())
END
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*) timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
