#!/usr/bin/env bash
# @nestjs/microservices 12.6.3 (npm), MQTT transport: if the filters of several handlers match a topic, only
# one handler is called, although the client subscribes to all of the filters. A logger for `pump/#` misses
# the messages that a handler for `pump/speed` receives.
#
# In addition, if the payload is a JSON object with a `data` field, as many devices send, the handler receives
# only the value of that field. Other fields, such as a timestamp, are lost.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund @nestjs/microservices@12.6.3 @nestjs/core@12.6.3 @nestjs/common@12.6.3 reflect-metadata@0.2.2 rxjs@7.8.2 mqtt@5.17.0 aedes@1.2.0 >/dev/null

cat >want <<'EOF'
pump/speed {"rpm":5,"time":1}: handler of pump/speed has {"rpm":5,"time":1}
pump/state {"rpm":5,"time":1}: handler of pump/# has {"rpm":5,"time":1}
pump/state {"data":5,"time":1}: handler of pump/# has 5
EOF
cat >show.mjs <<'EOF'
import 'reflect-metadata'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { ServerMqtt } from '@nestjs/microservices'
import { Aedes } from 'aedes'
import mqtt from 'mqtt'

const broker = createServer((await Aedes.createBroker()).handle)
await new Promise(resolve => broker.listen(0, '127.0.0.1', resolve))
const url = `mqtt://127.0.0.1:${broker.address().port}`
const service = new ServerMqtt({ url })
let sent
for (const filter of ['pump/#', 'pump/speed']) {
  service.addHandler(filter, async data => console.log(`${sent}: handler of ${filter} has ${JSON.stringify(data)}`), true)
}
await new Promise(resolve => service.listen(resolve))
await sleep(500)
const device = await mqtt.connectAsync(url)
for (const [topic, payload] of [['pump/speed', '{"rpm":5,"time":1}'], ['pump/state', '{"rpm":5,"time":1}'], ['pump/state', '{"data":5,"time":1}']]) {
  sent = `${topic} ${payload}`
  await device.publishAsync(topic, payload, { qos: 1 })
  await sleep(500)
}
process.exit()
EOF
timeout 60 node show.mjs | tee got
diff want got && echo 'as described'
