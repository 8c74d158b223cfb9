#!/usr/bin/env bash
# sparkplug-payload 1.0.3 (npm) cannot decode its own output: decodePayload throws on a DataSet with an Int8,
# Int16, Int32 or DateTime column, and all other metrics in the message are lost too. UInt32, Int64 and Double
# columns work, as does a standalone Int32 metric. If a subscriber logs "Invalid DataSetValue", the cause is
# this library and not a payload corrupted by the broker.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund sparkplug-payload@1.0.3 >/dev/null

cat >want <<'EOF'
metric Int32: 5
column Int32: Error: Invalid DataSetValue: {"intValue":5}
column DateTime: Error: Invalid DataSetValue: {"longValue":"5"}
column UInt32: 5
column Int64: 5
column Double: 5
EOF
cat >show.js <<'EOF'
const { encodePayload, decodePayload } = require('sparkplug-payload').get('spBv1.0')
const there = metric => decodePayload(encodePayload({ timestamp: 1, metrics: [metric] })).metrics[0].value
console.log('metric Int32:', there({ name: 'm', type: 'Int32', value: 5 }))
for (const type of ['Int32', 'DateTime', 'UInt32', 'Int64', 'Double']) {
  const table = { numOfColumns: 1, types: [type], columns: ['celsius'], rows: [[5]] }
  let cell
  try { cell = there({ name: 'm', type: 'DataSet', value: table }).rows[0][0] } catch (error) { cell = error }
  console.log(`column ${type}:`, String(cell))
}
EOF
node show.js | tee got
diff want got && echo 'as described'
