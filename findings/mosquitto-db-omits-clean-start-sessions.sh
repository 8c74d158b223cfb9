#!/usr/bin/env bash
# Mosquitto 2.0.11 (Debian 12) does not save an MQTT 5.0 session in mosquitto.db if its last CONNECT had Clean Start, although the session has an
# expiry interval and can be resumed while Mosquitto runs.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwebsockets17 libwrap0 libev4 libuv1 libnsl2 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done

cat >want <<'END'
Clean Start, without a restart: resumed True
Clean Start, after a restart: resumed False
no Clean Start, after a restart: resumed True
END
cat >show.py <<'END'
import contextlib, getpass, pathlib, socket, subprocess, time

with socket.create_server(("127.0.0.1", 0)) as probe:
    port = probe.getsockname()[1]
pathlib.Path("conf").write_text(f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\nallow_anonymous true\npersistence true\n")


@contextlib.contextmanager
def mosquitto():
    broker = subprocess.Popen(["usr/sbin/mosquitto", "-c", "conf"], stderr=subprocess.DEVNULL)
    try:
        time.sleep(1)
        yield
    finally:
        broker.terminate()
        broker.wait()


def connect(name, clean):  # with a Session Expiry Interval of an hour
    body = b"\0\4MQTT\5" + bytes([2 * clean]) + b"\0\0\5\x11\0\0\x0e\x10\0\1" + name
    with socket.create_connection(("127.0.0.1", port), 2) as conn:
        conn.sendall(bytes([0x10, len(body)]) + body)
        resumed = conn.recv(100)[2] == 1
        conn.sendall(b"\xe0\0")
        conn.recv(100)
    return resumed


with mosquitto():
    connect(b"a", True), connect(b"b", True), connect(b"c", False)
    print("Clean Start, without a restart: resumed", connect(b"a", False))
with mosquitto():
    print("Clean Start, after a restart: resumed", connect(b"b", False))
    print("no Clean Start, after a restart: resumed", connect(b"c", False))
END
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*) timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
