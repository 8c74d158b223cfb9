#!/usr/bin/env bash
# With default limits, Mosquitto 2.0.11 (Debian 12) sends a new QoS 1 subscription only as many retained messages as fit its in-flight window
# and its queue, however fast the client acknowledges them. The client gets no sign of the loss. At QoS 0, all 3,000 small messages of this script arrive.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwebsockets17 libwrap0 libev4 libuv1 libnsl2 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done

cat >want <<'END'
QoS 1: 1020 of 3000
QoS 0: 3000 of 3000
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


with mosquitto():
    publisher = Client("publisher")
    for i in range(3000):
        publisher.send(0x33, text(f"state/{i}") + b"\0\1x")
        publisher.read()
    for qos in 1, 0:
        reader, count = Client(f"reader{qos}"), 0
        reader.send(0x82, b"\0\1" + text("state/#") + bytes([qos]))
        reader.read()
        with contextlib.suppress(TimeoutError):
            while True:
                body, count = reader.read()[1], count + 1
                if qos:
                    reader.send(0x40, body[-3:-1])
        print(f"QoS {qos}: {count} of 3000")
END
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*) timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
