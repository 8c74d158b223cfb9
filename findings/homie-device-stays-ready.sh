#!/usr/bin/env bash
# homie-device 3.0.1 (npm): on a clean shutdown, a device publishes `disconnected` without the retain flag.
# Its retained $state stays `ready`, so later subscribers see the device as online indefinitely. After a lost
# connection, the will message correctly sets `lost`. The Homie convention requires all device messages to be
# retained.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund homie-device@3.0.1 mqtt@5.17.0 aedes@1.2.0 >/dev/null

cat >want <<'EOF'
while it ends: disconnected
afterwards: ready
EOF
cat >show.mjs <<'EOF'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { Aedes } from 'aedes'
import HomieDevice from 'homie-device'
import mqtt from 'mqtt'

const broker = createServer((await Aedes.createBroker()).handle)
await new Promise(resolve => broker.listen(0, '127.0.0.1', resolve))
const port = broker.address().port
async function watch() {
  const client = await mqtt.connectAsync({ host: '127.0.0.1', port })
  let state
  client.on('message', (topic, payload) => { state = payload.toString() })
  await client.subscribeAsync('homie/pump/$state')
  return () => state
}
const device = new HomieDevice({ name: 'pump', device_id: 'pump', mqtt: { host: '127.0.0.1', port, base_topic: 'homie/' } })
device.setup(true)
await sleep(1000)
const during = await watch()
device.end()
await sleep(1000)
console.log(`while it ends: ${during()}`)
const after = await watch()
await sleep(500)
console.log(`afterwards: ${after()}`)
process.exit()
EOF
timeout 60 node show.mjs | tee got
diff want got && echo 'as described'
