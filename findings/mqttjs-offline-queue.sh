#!/usr/bin/env bash
# MQTT.js 5.17.0 (npm) sends messages that were published before it connected one at a time, waiting for each
# acknowledgement, and emits `connect` only after the last one. Messages published while connected are sent
# immediately. A backlog therefore costs one round trip per message: 10,000 messages at 100 ms take about a
# quarter of an hour. An application that subscribes on `connect` receives no messages until then.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 mqtt-packet@10.0.0 >/dev/null

cat >want <<'EOF'
published before: at most 1 of 20 under way, 20 acknowledged when it says connect
published after: at most 20 of 20 under way, 0 acknowledged when it says connect
EOF
cat >show.js <<'EOF'
const net = require('net'), mqtt = require('mqtt'), { parser, generate } = require('mqtt-packet')

async function run (when) {
  let under = 0, most = 0, acknowledged = 0, atConnect
  const server = net.createServer(socket => {
    const parse = parser().on('packet', ({ cmd, messageId }) => {
      if (cmd === 'connect') socket.write(generate({ cmd: 'connack', returnCode: 0, sessionPresent: false }))
      if (cmd !== 'publish') return
      most = Math.max(most, ++under)
      setTimeout(() => { // simulates the round-trip time
        under--
        acknowledged++
        socket.write(generate({ cmd: 'puback', messageId }))
      }, 100)
    })
    socket.on('data', bytes => parse.parse(bytes)).on('error', () => {})
  })
  await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
  const client = mqtt.connect(`mqtt://127.0.0.1:${server.address().port}`)
  let left = 20
  const done = new Promise(resolve => {
    const publish = () => { for (let i = 0; i < 20; i++) client.publish('t', `${i}`, { qos: 1 }, () => --left || resolve()) }
    if (when === 'before') publish()
    client.once('connect', () => {
      atConnect = acknowledged
      if (when === 'after') publish()
    })
  })
  await done
  await new Promise(resolve => setTimeout(resolve, 500))
  console.log(`published ${when}: at most ${most} of 20 under way, ${atConnect} acknowledged when it says connect`)
  client.end(true)
}

run('before').then(() => run('after')).then(() => process.exit())
EOF
timeout 60 node show.js | tee got
diff want got && echo 'as described'
