#!/usr/bin/env bash
# paho-mqtt 1.6.1 for Python (Debian 12) masks its WebSocket data frames, but responds to a ping with an unmasked
# pong. RFC 6455, section 5.1, requires a server to close the connection then. A strict broker that sends pings
# therefore disconnects the client once per ping interval.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download python3-paho-mqtt=1.6.1-1 >/dev/null 2>log || { cat log; exit 1; }
dpkg -x ./*.deb .

cat >want <<'END'
CONNECT: opcode 2, masked True
pong: opcode 10, masked False
END
cat >show.py <<'END'
import base64, hashlib, re, socket
import paho.mqtt.client as mqtt

server = socket.create_server(("127.0.0.1", 0))
client = mqtt.Client("device", transport="websockets")
client.connect_async(*server.getsockname())
client.loop_start()
conn, _ = server.accept()
key = re.search(rb"(?i)websocket-key: (\S+)", conn.recv(4096))[1]
accept = base64.b64encode(hashlib.sha1(key + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest())
conn.sendall(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
             b"Sec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Accept: " + accept + b"\r\n\r\n")

def show(name):
    frame = conn.recv(4096)
    print(f"{name}: opcode {frame[0] & 15}, masked {frame[1] >= 128}")

show("CONNECT")
conn.sendall(bytes([0x82, 4, 0x20, 2, 0, 0, 0x89, 0]))  # CONNACK, and an empty ping
show("pong")
END
PYTHONPATH=usr/lib/python3/dist-packages timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
