#!/usr/bin/env bash
# sparkplug-payload 1.0.3 (npm): a UInt64 passed as a BigInt and a DateTime passed as a Date are silently
# encoded as 0. The same values are encoded correctly as plain numbers, although BigInt is the natural
# JavaScript type for 64-bit integers. If a counter or a timestamp is 0 at every subscriber, the value was
# lost in the publisher and not in the broker.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund sparkplug-payload@1.0.3 >/dev/null

cat >want <<'EOF'
UInt64 1700000000000 -> 1700000000000
UInt64 1700000000000n -> 0
DateTime 1700000000000 -> 1700000000000
DateTime 2023-11-14T22:13:20.000Z -> 0
EOF
cat >show.js <<'EOF'
const { encodePayload, decodePayload } = require('sparkplug-payload').get('spBv1.0')
const { inspect } = require('util')
const ms = 1700000000000
for (const [type, value] of [['UInt64', ms], ['UInt64', BigInt(ms)], ['DateTime', ms], ['DateTime', new Date(ms)]]) {
  const payload = decodePayload(encodePayload({ timestamp: ms, metrics: [{ name: 'm', type, value }] }))
  console.log(type, inspect(value), '->', String(payload.metrics[0].value))
}
EOF
node show.js | tee got
diff want got && echo 'as described'
