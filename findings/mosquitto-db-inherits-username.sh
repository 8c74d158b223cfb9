#!/usr/bin/env bash
# Mosquitto 2.0.11 (Debian 12) saves the session of an anonymous client in mosquitto.db with the username of the session before it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwebsockets17 libwrap0 libev4 libuv1 libnsl2 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done

cat >want <<'END'
first has the user anna
second has the user anna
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


def text(s):
    return bytes([0, len(s)]) + s.encode()


class Client:  # MQTT 3.1.1, with a persistent session
    def __init__(self, name, user=""):
        self.conn = socket.create_connection(("127.0.0.1", port), 2)
        self.packets = self.conn.makefile("rb")
        self.send(0x10, text("MQTT") + bytes([4, 0x80 if user else 0, 0, 0]) + text(name) + (text(user) if user else b""))
        self.resumed = self.read()[1][0] == 1

    def send(self, first, body):
        self.conn.sendall(bytes([first, len(body)]) + body)

    def read(self):
        first, size = self.packets.read(2)
        return first, self.packets.read(size)


with mosquitto():
    clients = Client("first", user="anna"), Client("second")
data, at = pathlib.Path("mosquitto.db").read_bytes(), 23
while at < len(data):
    kind, size = int.from_bytes(data[at : at + 4], "big"), int.from_bytes(data[at + 4 : at + 8], "big")
    chunk, at = data[at + 8 : at + 8 + size], at + 8 + size
    if kind == 6:  # a session: 24 fixed bytes, the client ID and the username
        end = 24 + chunk[15]
        print(chunk[24:end].decode(), "has the user", chunk[end:].decode())
END
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*) timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
