#!/usr/bin/env bash
# u8-mqtt 0.6.7 (npm): a handler also receives messages for topics that differ from its own only in letter
# case or by a leading slash. The broker treats the three topics as distinct, as MQTT requires (4.7.3), and
# delivers each message once, but the client's router does not distinguish them. An application that
# subscribes to two of these topics handles each message twice.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund u8-mqtt@0.6.7 aedes@1.2.0 >/dev/null

cat >want <<'EOF'
Pump/:id has /pump/1
Pump/:id has Pump/1
Pump/:id has pump/1
pump/:id has /pump/1
pump/:id has Pump/1
pump/:id has pump/1
EOF
cat >show.mjs <<'EOF'
import { createServer } from 'node:net'
import { Aedes } from 'aedes'
import connect from 'u8-mqtt'

const server = createServer((await Aedes.createBroker()).handle)
await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
const open = async () => {
  const client = connect().with_tcp(`tcp://127.0.0.1:${server.address().port}`)
  await client.connect()
  return client
}
const listener = await open(), sender = await open(), seen = []
for (const filter of ['pump/:id', 'Pump/:id']) await listener.subscribe_topic(filter, packet => seen.push(`${filter} has ${packet.topic}`))
await listener.subscribe(['/pump/+'])
for (const topic of ['pump/1', 'Pump/1', '/pump/1']) await sender.send(topic, 'on')
await new Promise(resolve => setTimeout(resolve, 500))
console.log(seen.sort().join('\n'))
process.exit()
EOF
timeout 60 node show.mjs | grep ' has ' | tee got # filters out the client's connection log lines
diff want got && echo 'as described'
