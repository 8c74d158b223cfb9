#!/usr/bin/env bash
# mosquitto 2.0.11 (Debian 12): a bridge with `cleansession false` keeps its session on the remote broker with
# MQTT 3.1.1, but loses it with `bridge_protocol_version mqttv50`. Its CONNECT has no Session Expiry Interval,
# so the session ends with the connection (MQTT 5.0, 3.1.2.11.2). Messages published on the remote broker
# while the bridge is offline are never delivered. Workaround: keep the default, mqttv311.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
chmod 755 "$dir" # mosquitto drops root privileges
cd "$dir"
apt-get download mosquitto=2.0.11-1.2+deb12u2 libdlt2 libwrap0 libcjson1 >/dev/null 2>log || { cat log; exit 1; }
for package in *.deb; do dpkg -x "$package" .; done
npm install --prefix . --silent --no-audit --no-fund mqtt-packet@10.0.0 >/dev/null

cat >want <<'EOF'
mqttv311: clean start false, session expiry not in this version
mqttv50: clean start false, session expiry none
EOF
# A stub remote broker: starts the bridge, prints its CONNECT packet and stops it.
cat >show.js <<'EOF'
const { spawn } = require('child_process'), fs = require('fs'), net = require('net'), { parser } = require('mqtt-packet')
const version = process.argv[2]
let bridge
const end = code => { bridge.kill(); process.exit(code) }
const parse = parser().on('packet', ({ clean, properties, protocolVersion }) => {
  const expiry = protocolVersion < 5 ? 'not in this version' : properties?.sessionExpiryInterval ?? 'none'
  console.log(`${version}: clean start ${clean}, session expiry ${expiry}`)
  end(0)
})
const server = net.createServer(socket => socket.on('data', bytes => parse.parse(bytes)).on('error', () => {}))
const free = net.createServer().listen(0, '127.0.0.1', () => server.listen(0, '127.0.0.1', () => {
  fs.writeFileSync('mosquitto.conf', `listener ${free.address().port} 127.0.0.1
connection elsewhere
address 127.0.0.1:${server.address().port}
bridge_protocol_version ${version}
cleansession false
topic # in 1
`)
  free.close(() => {
    bridge = spawn('usr/sbin/mosquitto', ['-c', 'mosquitto.conf'], { env: { LD_LIBRARY_PATH: 'usr/lib/x86_64-linux-gnu' }, stdio: 'ignore' })
  })
}))
setTimeout(() => end(1), 20000)
EOF
for version in mqttv311 mqttv50; do node show.js "$version"; done | tee got
diff want got && echo 'as described'
