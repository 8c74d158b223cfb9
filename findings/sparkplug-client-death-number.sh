#!/usr/bin/env bash
# sparkplug-client 3.2.4 (npm) uses the same sequence number for every session: birth and death certificates
# have bdSeq 0 after each reconnect, and the death certificate keeps the timestamp of the first connection.
# Sparkplug 3.0 requires bdSeq to increase with each CONNECT, so that a host application can distinguish a
# late death certificate of an old session from that of the current session.
#
# If devices appear to go offline right after reconnecting, check bdSeq before you suspect the broker's will
# messages.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund sparkplug-client@3.2.4 sparkplug-payload@1.0.3 aedes@1.2.0 >/dev/null

cat >want <<'EOF'
NBIRTH bdSeq 0
NDEATH bdSeq 0
NBIRTH bdSeq 0
NDEATH bdSeq 0
NBIRTH bdSeq 0
the deaths are byte-equal
EOF
cat >show.js <<'EOF'
const { Aedes } = require('aedes')
const net = require('net')
const { newClient } = require('sparkplug-client')
const { decodePayload } = require('sparkplug-payload').get('spBv1.0')

Aedes.createBroker().then(broker => {
  const deaths = []
  let births = 0
  broker.on('publish', ({ topic, payload }) => {
    const kind = topic.split('/')[2]
    if (kind !== 'NBIRTH' && kind !== 'NDEATH') return
    console.log(kind, 'bdSeq', String(decodePayload(payload).metrics.find(m => m.name === 'bdSeq').value))
    if (kind === 'NDEATH') deaths.push(payload)
    else if (++births < 3) setTimeout(() => Object.values(broker.clients).forEach(c => c.conn.destroy()), 50) // simulates a network failure
    else {
      console.log('the deaths are', deaths[0].equals(deaths[1]) ? 'byte-equal' : 'different')
      process.exit()
    }
  })
  const server = net.createServer(broker.handle).listen(0, '127.0.0.1', () => {
    const client = newClient({
      serverUrl: `mqtt://127.0.0.1:${server.address().port}`, username: 'u', password: 'p',
      groupId: 'plant', edgeNode: 'press', clientId: 'press-1', version: 'spBv1.0',
    })
    client.on('birth', () => client.publishNodeBirth({ timestamp: Date.now(), metrics: [] }))
  })
  setTimeout(() => process.exit(1), 30000).unref()
})
EOF
node show.js | tee got
diff want got && echo 'as described'
