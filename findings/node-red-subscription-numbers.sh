#!/usr/bin/env bash
# Node-RED 4.1.18 reassigns its MQTT 5.0 subscription identifiers at each start, in the order of the flow's
# nodes, and drops messages whose identifier does not match. Messages that the broker queued while Node-RED
# was offline carry the old identifiers. If a node was inserted before existing nodes in the meantime, their
# queued messages are acknowledged but reach no flow, and no error is logged. MQTT 3.1.1 has no subscription
# identifiers and is not affected.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
chmod 755 "$dir" # mosquitto drops root privileges
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwrap0 libcjson1 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done
npm install --prefix . --silent --no-audit --no-fund node-red@4.1.18 mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
5.0, flow as before: waited
5.0, a node was added in front: nothing
3.1.1, a node was added in front: waited
EOF
cat >show.js <<'EOF'
const { spawn } = require('node:child_process'), fs = require('node:fs'), net = require('node:net'), mqtt = require('mqtt')
const { setTimeout: sleep } = require('node:timers/promises')
const port = async () => {
  const server = net.createServer()
  await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
  const { port } = server.address()
  await new Promise(resolve => server.close(resolve))
  return port
}

// run starts Node-RED with a flow that logs received messages, kills it `wait` ms after it connects, and returns the first logged payload.
async function run(broker, protocolVersion, clientid, filters, wait) {
  const flow = [{ id: 'tab', type: 'tab' },
    { id: 'broker', type: 'mqtt-broker', broker: '127.0.0.1', port: broker, clientid, autoConnect: true, protocolVersion, keepalive: 60, cleansession: false, sessionExpiry: 3600 },
    { id: 'tell', type: 'function', z: 'tab', func: "console.log('FLOW ' + msg.payload)", wires: [] }]
  filters.forEach((topic, i) => flow.push({ id: topic.replace(/\W/g, ''), type: 'mqtt in', z: 'tab', topic, qos: '1', datatype: 'utf8', broker: 'broker', wires: [['tell']] }))
  fs.writeFileSync('flows.json', JSON.stringify(flow))
  const nodeRed = spawn('node', ['node_modules/node-red/red.js', '--settings', 'settings.js', '--userDir', process.cwd(), 'flows.json'])
  let out = ''
  nodeRed.stdout.on('data', data => { out += data })
  for (let i = 0; i < 600 && !out.includes('Connected to broker'); i++) await sleep(200)
  await sleep(wait)
  nodeRed.kill('SIGKILL')
  return out.match(/FLOW (.*)/)?.[1] ?? 'nothing'
}

async function show() {
  const broker = await port()
  fs.writeFileSync('settings.js', `module.exports = { uiHost: '127.0.0.1', uiPort: ${await port()} }`)
  fs.writeFileSync('mosquitto.conf', `listener ${broker} 127.0.0.1\nallow_anonymous true\n`)
  const mosquitto = spawn('usr/sbin/mosquitto', ['-c', 'mosquitto.conf'], { env: { LD_LIBRARY_PATH: 'usr/lib/x86_64-linux-gnu' } })
  const publisher = await mqtt.connectAsync({ host: '127.0.0.1', port: broker, reconnectPeriod: 200 })
  for (const [what, version, then] of [['5.0, flow as before', 5, ['pump/#']], ['5.0, a node was added in front', 5, ['lamp/#', 'pump/#']], ['3.1.1, a node was added in front', 4, ['lamp/#', 'pump/#']]]) {
    await run(broker, version, what, ['pump/#'], 3000)
    await publisher.publishAsync('pump/1', 'waited', { qos: 1 })
    console.log(`${what}: ${await run(broker, version, what, then, 5000)}`)
  }
  mosquitto.kill()
  process.exit()
}
show()
EOF
timeout 900 node show.js | tee got
diff want got && echo 'as described'
