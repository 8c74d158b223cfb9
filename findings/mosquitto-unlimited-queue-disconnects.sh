#!/usr/bin/env bash
# In Mosquitto, max_queued_messages 0 means "no limit". With that setting, Mosquitto 2.0.11 (Debian 12) answers a QoS 1 publish that its
# ACL denies with PUBACK 0x87, and then closes the connection. With the default limit of 1,000, the client stays connected.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwebsockets17 libwrap0 libev4 libuv1 libnsl2 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done

cat >want <<'END'
max_queued_messages 1000: PUBACK 0x87, then still connected
max_queued_messages 0: PUBACK 0x87, then disconnected
END
cat >show.py <<'END'
import getpass, pathlib, socket, subprocess, time

pathlib.Path("acl").write_text("topic readwrite allowed/#\n")
for limit in 1000, 0:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    pathlib.Path("conf").write_text(f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\nallow_anonymous true\nacl_file acl\nmax_queued_messages {limit}\n")
    broker = subprocess.Popen(["usr/sbin/mosquitto", "-c", "conf"], stderr=subprocess.DEVNULL)
    try:
        time.sleep(1)
        conn = socket.create_connection(("127.0.0.1", port), 5)
        packets = conn.makefile("rb")

        def read():
            head = packets.read(2)
            return head and head[:1] + packets.read(head[1])

        conn.sendall(b"\x10\x0e\0\4MQTT\5\2\0\0\0\0\1c")
        read()  # CONNACK
        conn.sendall(b"\x32\x0b\0\5other\0\1\0x")
        code = read()[3]
        try:
            conn.sendall(b"\xc0\0")  # PINGREQ
            alive = read() == b"\xd0"
        except ConnectionError:
            alive = False
        print(f"max_queued_messages {limit}: PUBACK {code:#x}, then", "still connected" if alive else "disconnected")
    finally:
        broker.terminate()
        broker.wait()
END
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*) timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
