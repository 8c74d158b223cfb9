#!/usr/bin/env bash
# MQTT.js 5.17.0 (npm) ignores the server's Receive Maximum: after a CONNACK with Receive Maximum 2, it has 6
# QoS 1 messages in flight. It does honor Maximum Packet Size, Maximum QoS and Retain Available from the same
# CONNACK. A server may close such a connection with Receive Maximum exceeded (0x93) [MQTT-3.3.4-7], and the
# client then reconnects and resends the same messages.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 mqtt-packet@10.0.0 >/dev/null

cat >want <<'EOF'
allowed 2, unacknowledged 6
too large: Publish refused: packet size 108 exceeds the server Maximum Packet Size 50
EOF
cat >show.js <<'EOF'
const net = require('net'), mqtt = require('mqtt'), { parser, generate } = require('mqtt-packet')
const version = { protocolVersion: 5 }
let under = 0
const server = net.createServer(socket => {
  const parse = parser(version).on('packet', packet => {
    if (packet.cmd === 'publish') under++ // never acknowledged
    if (packet.cmd === 'connect') {
      socket.write(generate({ cmd: 'connack', reasonCode: 0, properties: { receiveMaximum: 2, maximumPacketSize: 50 } }, version))
    }
  })
  socket.on('data', bytes => parse.parse(bytes)).on('error', () => {})
}).listen(0, '127.0.0.1', () => {
  const client = mqtt.connect(`mqtt://127.0.0.1:${server.address().port}`, version)
  client.on('connect', () => {
    for (let i = 0; i < 6; i++) client.publish('t', 'small', { qos: 1 })
    setTimeout(() => {
      console.log(`allowed 2, unacknowledged ${under}`)
      client.publish('t', 'x'.repeat(100), { qos: 1 }, error => {
        console.log('too large:', error.message)
        process.exit()
      })
    }, 1000)
  })
})
EOF
node show.js | tee got
diff want got && echo 'as described'
