#!/usr/bin/env bash
# mqtt-packet 10.0.0 (npm; the codec of MQTT.js, Node-RED and Aedes) does not preserve the order of user
# properties: a=1, b=2, a=3 is decoded as {a: [1, 3], b: 2} and encoded as a=1, a=3, b=2. MQTT 5.0 requires
# servers to preserve the order [MQTT-3.3.2-18], because applications may depend on it.
#
# Workaround: if messages are relayed through this codec, put ordered data in a single property or in the
# payload.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt-packet@10.0.0 >/dev/null

cat >want <<'EOF'
came: a=1 b=2 a=3
read: {"a":["1","3"],"b":"2"}
sent: a=1 a=3 b=2
EOF
cat >show.js <<'EOF'
const { parser, generate } = require('mqtt-packet')
const version = { protocolVersion: 5 }
const text = s => Buffer.concat([Buffer.from([0, s.length]), Buffer.from(s)])
const property = pair => Buffer.concat([Buffer.from([0x26]), ...pair.split('=').map(text)])
// pairs reads the user properties of a PUBLISH with a one-letter topic. Layout in bytes: header 2, topic 3, property length 1, each pair 7.
const pairs = packet => Array.from({ length: packet[5] / 7 }, (_, i) => packet.subarray(6 + 7 * i, 13 + 7 * i)).map(p => `${p.toString('latin1', 3, 4)}=${p.toString('latin1', 6)}`).join(' ')

const properties = Buffer.concat(['a=1', 'b=2', 'a=3'].map(property))
const body = Buffer.concat([text('t'), Buffer.from([properties.length]), properties, Buffer.from('payload')])
const came = Buffer.concat([Buffer.from([0x30, body.length]), body])
console.log('came:', pairs(came))
parser(version).on('packet', packet => {
  console.log('read:', JSON.stringify(packet.properties.userProperties))
  console.log('sent:', pairs(generate(packet, version)))
}).parse(came)
EOF
node show.js | tee got
diff want got && echo 'as described'
