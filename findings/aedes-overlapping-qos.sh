#!/usr/bin/env bash
# aedes 1.2.0 (npm): a client that subscribes to `alarm/#` at QoS 1 and also to `#` at QoS 0 receives alarms
# at QoS 0, sent once and not acknowledged. MQTT requires the highest QoS of all matching subscriptions
# [MQTT-3.3.5-1]. The QoS is correct with `alarm/+` instead of `#`, and for messages queued while the client
# is offline.
#
# Adding a catch-all subscription for logging therefore weakens the delivery of important messages.
# Workaround: use a separate client for logging.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund aedes@1.2.0 mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
alarm/# at 1: arrives at 1
alarm/# at 1, alarm/+ at 0: arrives at 1
alarm/# at 1, # at 0: arrives at 0
EOF
cat >show.js <<'EOF'
const { Aedes } = require('aedes'), net = require('net'), mqtt = require('mqtt')
Aedes.createBroker().then(broker => net.createServer(broker.handle).listen(0, '127.0.0.1', async function () {
  for (const other of [null, 'alarm/+', '#']) {
    const client = await mqtt.connectAsync(`mqtt://127.0.0.1:${this.address().port}`)
    await client.subscribeAsync('alarm/#', { qos: 1 })
    if (other) await client.subscribeAsync(other, { qos: 0 })
    const arrived = new Promise(resolve => client.on('message', (topic, payload, packet) => resolve(packet.qos)))
    await client.publishAsync('alarm/fire', 'hall 3', { qos: 1 })
    console.log(`alarm/# at 1${other ? `, ${other} at 0` : ''}: arrives at ${await arrived}`)
    await client.endAsync()
  }
  process.exit()
}))
EOF
node show.js | tee got
diff want got && echo 'as described'
