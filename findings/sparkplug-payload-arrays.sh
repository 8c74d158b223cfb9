#!/usr/bin/env bash
# sparkplug-payload 1.0.3 (npm) encodes a metric of an array type, such as Int32Array, with the data type 0
# (Unknown) and without a value. It reports no error. Sparkplug 3.0 defines these types as the numbers 22 to 34,
# with the items packed into bytes_value. If an array is null at every subscriber, it was lost in the publisher.
# The script prints the encoded fields: 0a is the name, 20 the data type, and 50 an integer value.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund sparkplug-payload@1.0.3 >/dev/null

cat >want <<'EOF'
Int32 12070a016d20035005
Int32Array 12050a016d2000
DoubleArray 12050a016d2000
BooleanArray 12050a016d2000
StringArray 12050a016d2000
EOF
cat >show.js <<'EOF'
const { encodePayload } = require('sparkplug-payload').get('spBv1.0')
for (const [type, value] of [['Int32', 5], ['Int32Array', [1, 2]], ['DoubleArray', [1.5]], ['BooleanArray', [true]], ['StringArray', ['a']]]) {
  console.log(type, Buffer.from(encodePayload({ metrics: [{ name: 'm', type, value }] })).toString('hex'))
}
EOF
node show.js | tee got
diff want got && echo 'as described'
