#!/usr/bin/env bash
# max_inflight_messages limits the unacknowledged QoS 1 messages that Mosquitto sends on a connection. A bridge of Mosquitto 2.0.11
# (Debian 12) with a backlog obeys the limit only until the first acknowledgements arrive. With a limit of 10, each PUBACK
# releases ten more messages: 10 are in flight, then 100, then all that remain of 500.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwebsockets17 libwrap0 libev4 libuv1 libnsl2 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done

cat >want <<'END'
round trip 1: 10 in flight
round trip 2: 100 in flight
round trip 3: 390 in flight
END
cat >show.py <<'END'
import getpass, pathlib, socket, subprocess, time

remote = socket.create_server(("127.0.0.1", 0))
remote.settimeout(10)
with socket.create_server(("127.0.0.1", 0)) as probe:
    port = probe.getsockname()[1]
pathlib.Path("conf").write_text(
    f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\nallow_anonymous true\nmax_inflight_messages 10\n"
    f"connection far\naddress 127.0.0.1:{remote.getsockname()[1]}\nnotifications false\ntopic a out 1\n")
broker = subprocess.Popen(["usr/sbin/mosquitto", "-c", "conf"], stderr=subprocess.DEVNULL)


def read_until_quiet(conn):
    conn.settimeout(1)
    data, packets = b"", []
    try:
        while chunk := conn.recv(65536):
            data += chunk
    except TimeoutError:
        pass
    while data:
        packets.append(data[:2 + data[1]])
        data = data[2 + data[1]:]
    return packets


try:
    bridge = remote.accept()[0]
    read_until_quiet(bridge)
    bridge.sendall(b"\x20\2\0\0")
    read_until_quiet(bridge)
    publisher = socket.create_connection(("127.0.0.1", port), 5)
    publisher.sendall(b"\x10\x0d\0\4MQTT\4\2\0\0\0\1p" + b"".join(b"\x32\5\0\1a" + n.to_bytes(2, "big") for n in range(1, 501)))
    for turn in range(1, 4):
        unacknowledged = [p[5:7] for p in read_until_quiet(bridge) if p[0] >> 4 == 3]
        print(f"round trip {turn}: {len(unacknowledged)} in flight")
        bridge.sendall(b"".join(b"\x40\2" + packet_id for packet_id in unacknowledged))
finally:
    broker.terminate()
    broker.wait()
END
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*) timeout 60 python3 show.py | tee got
diff want got && echo 'as described'
