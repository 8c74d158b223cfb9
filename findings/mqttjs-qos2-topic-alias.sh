#!/usr/bin/env bash
# MQTT.js 5.14.1 (npm) resolves an inbound topic alias at QoS 1, but not at QoS 2. The application receives such a
# QoS 2 message with an empty topic. Version 5.17.0 resolves both.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.14.1 mqtt-packet@10.0.0 >/dev/null

cat >want <<'END'
QoS 1: "sensors/a"
QoS 1: "sensors/a"
QoS 2: ""
END
cat >show.js <<'END'
const net = require('net'), mqtt = require('mqtt'), { parser, generate } = require('mqtt-packet')
const v5 = { protocolVersion: 5 }
const server = net.createServer(socket => {
  const send = packet => socket.write(generate(packet, v5))
  const publish = (messageId, qos, topic) => send({ cmd: 'publish', messageId, qos, topic, payload: 'x', properties: { topicAlias: 1 } })
  const parse = parser(v5).on('packet', ({ cmd, messageId }) => {
    if (cmd === 'pubrec') send({ cmd: 'pubrel', messageId })
    if (cmd === 'pubcomp') process.exit()
    if (cmd !== 'connect') return
    send({ cmd: 'connack', reasonCode: 0, sessionPresent: true })
    publish(1, 1, 'sensors/a')
    publish(2, 1, '')
    publish(3, 2, '')
  })
  socket.on('data', bytes => parse.parse(bytes))
}).listen(0, '127.0.0.1', () => {
  mqtt.connect(`mqtt://127.0.0.1:${server.address().port}`, { ...v5, clientId: 'device', clean: false, properties: { topicAliasMaximum: 4 } })
    .on('message', (topic, _, { qos }) => console.log(`QoS ${qos}: "${topic}"`))
})
END
timeout 60 node show.js | tee got
diff want got && echo 'as described'
