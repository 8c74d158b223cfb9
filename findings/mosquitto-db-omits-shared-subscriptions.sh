#!/usr/bin/env bash
# Mosquitto 2.0.11 (Debian 12) does not save shared subscriptions in mosquitto.db. After a restart it reports the session as present, so the
# client has no reason to subscribe again, but only its ordinary subscriptions receive messages.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwebsockets17 libwrap0 libev4 libuv1 libnsl2 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done

cat >want <<'END'
before the restart: resumed False, receives ['shared', 'plain']
after the restart: resumed True, receives ['plain']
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
    def __init__(self, name):
        self.conn = socket.create_connection(("127.0.0.1", port), 2)
        self.packets = self.conn.makefile("rb")
        self.send(0x10, text("MQTT") + bytes([4, 0, 0, 0]) + text(name))
        self.resumed = self.read()[1][0] == 1

    def send(self, first, body):
        self.conn.sendall(bytes([first, len(body)]) + body)

    def read(self):
        first, size = self.packets.read(2)
        return first, self.packets.read(size)


for when in "before", "after":
    with mosquitto():
        worker, publisher = Client("worker"), Client("publisher")
        if not worker.resumed:
            worker.send(0x82, b"\0\1" + text("$share/group/shared") + b"\1" + text("plain") + b"\1")
            worker.read()
        publisher.send(0x30, text("shared"))
        publisher.send(0x30, text("plain"))
        topics = []
        while "plain" not in topics:
            topics.append(worker.read()[1][2:].decode())
        print(f"{when} the restart: resumed {worker.resumed}, receives {topics}")
END
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*) timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
