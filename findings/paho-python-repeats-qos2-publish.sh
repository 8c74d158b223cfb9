#!/usr/bin/env bash
# paho-mqtt 1.6.1 for Python (Debian 12) has received PUBREC and sent PUBREL when it loses its connection. If its
# first reconnect succeeds, it resends PUBREL, as [MQTT-4.4.0-1] requires. If one attempt fails first, it sends the
# PUBLISH again. A broker that has processed the PUBREL must treat that as a new message, so QoS 2 is duplicated.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download python3-paho-mqtt=1.6.1-1 >/dev/null 2>log || { cat log; exit 1; }
dpkg -x ./*.deb .

cat >want <<'END'
broker down for 0 s: PUBREL
broker down for 2.5 s: PUBLISH
END
cat >show.py <<'END'
import socket, time
import paho.mqtt.client as mqtt

def accept(server, session_present):
    conn, _ = server.accept()
    conn.recv(99)
    conn.sendall(bytes([0x20, 2, session_present, 0]))
    return conn

for downtime in (0, 2.5):
    server = socket.create_server(("127.0.0.1", 0))
    address = server.getsockname()
    client = mqtt.Client("device", clean_session=False)
    client.reconnect_delay_set(1, 1)
    client.on_connect = lambda c, _, flags, code: flags["session present"] or c.publish("t", "m", qos=2)
    client.connect(*address)
    client.loop_start()
    conn = accept(server, 0)
    conn.recv(99)  # PUBLISH
    conn.sendall(bytes([0x50, 2, 0, 1]))  # PUBREC
    while conn.recv(99)[-4:] != bytes([0x62, 2, 0, 1]):  # PUBREL
        pass
    server.close()
    conn.close()
    time.sleep(downtime)
    conn = accept(socket.create_server(address), 1)
    print(f"broker down for {downtime} s:", {3: "PUBLISH", 6: "PUBREL"}[conn.recv(99)[0] >> 4])
    client.disconnect()
END
PYTHONPATH=usr/lib/python3/dist-packages timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
