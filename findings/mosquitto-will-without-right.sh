#!/usr/bin/env bash
# mosquitto 2.0.11 (Debian 12) accepts a will message from a client that is not authorized to publish to the
# will topic. CONNACK reports success (0), also in MQTT 5.0, and the will is later dropped without a log
# entry, even with `log_type all`. A normal publish by the same client to the same topic is logged as denied.
# A missing ACL rule therefore goes unnoticed until the will is needed.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
chmod 755 "$dir" # mosquitto drops root privileges
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwrap0 libcjson1 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
CONNACK 0 for a will on status/1
publish to status/1: reason 135
heard on status/1: 0
lines of the log with "Denied": 1
EOF
printf 'topic read #\n' >acl
cat >show.js <<'EOF'
const { spawn } = require('child_process'), fs = require('fs'), net = require('net'), mqtt = require('mqtt')
const pause = ms => new Promise(resolve => setTimeout(resolve, ms))
const free = net.createServer().listen(0, '127.0.0.1', async () => {
  const port = free.address().port
  fs.writeFileSync('mosquitto.conf', `listener ${port} 127.0.0.1\nallow_anonymous true\nacl_file acl\nlog_dest stderr\nlog_type all\n`)
  await new Promise(resolve => free.close(resolve))
  let log = ''
  const broker = spawn('usr/sbin/mosquitto', ['-c', 'mosquitto.conf'], { env: { LD_LIBRARY_PATH: 'usr/lib/x86_64-linux-gnu' } })
  broker.stderr.on('data', text => { log += text })
  await pause(1000)
  const connect = more => new Promise(resolve => {
    const client = mqtt.connect(`mqtt://127.0.0.1:${port}`, { protocolVersion: 5, reconnectPeriod: 0, ...more })
    client.once('connect', connack => resolve([client, connack]))
  })
  let heard = 0
  const [watcher] = await connect({})
  watcher.on('message', () => heard++)
  await watcher.subscribeAsync('status/1')
  const [device, connack] = await connect({ will: { topic: 'status/1', payload: 'gone', qos: 1 } })
  console.log(`CONNACK ${connack.reasonCode} for a will on status/1`)
  await new Promise(resolve => device.publish('status/1', 'here', { qos: 1 }, error => {
    console.log(`publish to status/1: reason ${error?.code ?? 0}`)
    resolve()
  }))
  device.stream.destroy() // simulates a lost connection
  await pause(1500)
  console.log(`heard on status/1: ${heard}`)
  console.log(`lines of the log with "Denied": ${log.split('\n').filter(line => line.includes('Denied')).length}`)
  broker.kill()
  process.exit()
})
EOF
timeout 60 node show.js | tee got
diff want got && echo 'as described'
