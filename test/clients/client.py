"""Runs one paho client, configured by a JSON argument (see clientJob in
scripts_test.go). It prints a line for each received message until standard input
is closed."""
import json
import os
import sys
import threading
import time

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

job = json.loads(sys.argv[1])
v5 = job["version"] == 5
options = {} if v5 else {"clean_session": job["clean"]}
transport = "websockets" if job["url"].startswith("ws") else "tcp"
args = dict(client_id=job["id"], protocol=mqtt.MQTTv5 if v5 else mqtt.MQTTv311, transport=transport, **options)
if hasattr(mqtt, "CallbackAPIVersion"):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION1, **args)
else:
    client = mqtt.Client(**args)
if transport == "websockets":
    client.ws_set_options(path="/mqtt")
if job.get("will"):
    w = job["will"]
    client.will_set(w["topic"], w["payload"], qos=w["qos"], retain=w["retain"])
connected = threading.Event()
out = threading.Lock()


def say(line):
    with out:
        print(line, flush=True)


def on_connect(client, userdata, flags, rc, properties=None):
    if rc != 0:
        say("refused %s" % rc)
        os._exit(1)
    say("connected %d" % flags["session present"])
    if job.get("filter"):
        more = {}
        if v5:
            p = Properties(PacketTypes.SUBSCRIBE)
            p.UserProperty = list((job.get("user") or {}).items())
            more = {"options": mqtt.SubscribeOptions(qos=job["qos"]), "properties": p}
        else:
            more = {"qos": job["qos"]}
        client.subscribe(job["filter"], **more)
    connected.set()


def users(m):
    return dict(getattr(getattr(m, "properties", None), "UserProperty", []))


def on_message(client, userdata, m):
    user = users(m)
    say("message " + json.dumps({"topic": m.topic, "payload": m.payload.hex(), "qos": m.qos, "retain": int(m.retain), "user": user}))
    if job.get("answer") and not m.payload.startswith(b"probe"):
        more = {}
        if v5:
            p = Properties(PacketTypes.PUBLISH)
            if hasattr(m.properties, "CorrelationData"):
                p.CorrelationData = m.properties.CorrelationData
            more = {"properties": p}
        to = getattr(getattr(m, "properties", None), "ResponseTopic", job["answer"])
        client.publish(to, b"answer to " + m.payload, qos=1, **more)
    # paho sends PUBACK when this function returns, always with reason code Success (0x00).
    for prefix, what in (job.get("rules") or {}).items():
        if what == "hold" and m.payload.startswith(prefix.encode()) and "delivery-count" not in user:
            time.sleep(1000)


client.on_connect = on_connect
client.on_message = on_message
client.on_subscribe = lambda *args: say("ready")
more = {}
if v5:
    p = Properties(PacketTypes.CONNECT)
    p.SessionExpiryInterval = job.get("expiry", 0)
    if job.get("window"):
        p.ReceiveMaximum = job["window"]
    more = {"clean_start": job["clean"], "properties": p}
client.connect(job["host"], job["port"], keepalive=30, **more)
client.loop_start()
if not connected.wait(60):
    sys.exit("no CONNACK")
for m in job.get("publish") or []:
    more = {}
    if v5:
        p = Properties(PacketTypes.PUBLISH)
        p.UserProperty = list((m.get("user") or {}).items())
        if m.get("expiry"):
            p.MessageExpiryInterval = m["expiry"]
        more = {"properties": p}
    info = client.publish(m["topic"], bytes.fromhex(m["payload"]), qos=m["qos"], retain=m["retain"], **more)
    end = time.time() + 60
    while not info.is_published():
        if time.time() > end:
            sys.exit("not acknowledged: %s" % m)
        time.sleep(0.001)
if job.get("filter"):
    sys.stdin.read()
client.disconnect()
client.loop_stop()
