#!/usr/bin/env bash
# Four npm libraries for topic matching let `#` and `+/...` match topics that begin with `$`, which MQTT
# forbids (4.7.2): mqtt-match 3.0.0, mqtt-wildcard 3.0.9, mqtt-emitter 4.1.0, and qlobber 8.0.1 configured
# with MQTT separators. An application that subscribes to `#` and `$SYS/#` receives `$SYS` messages only
# through the second subscription, but also passes them to the handler of the first.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt-match@3.0.0 mqtt-wildcard@3.0.9 mqtt-emitter@4.1.0 qlobber@8.0.1 >/dev/null

cat >want <<'EOF'
mqtt-match: # true, +/uptime true, a/# false
mqtt-wildcard: # true, +/uptime true, a/# false
mqtt-emitter: # true, +/uptime true, a/# false
qlobber: # true, +/uptime true, a/# false
EOF
cat >show.js <<'EOF'
const match = require('mqtt-match'), wildcard = require('mqtt-wildcard'), Emitter = require('mqtt-emitter'), { Qlobber } = require('qlobber')
const matchers = {
  'mqtt-match': (filter, topic) => (match.default || match)(filter, topic),
  'mqtt-wildcard': (filter, topic) => wildcard(topic, filter) !== null,
  'mqtt-emitter': (filter, topic) => new Emitter().on(filter, () => {}).emit(topic, 'x'),
  qlobber: (filter, topic) => new Qlobber({ separator: '/', wildcard_one: '+', wildcard_some: '#' }).add(filter, 'x').match(topic).length > 0
}
for (const [name, matches] of Object.entries(matchers)) {
  console.log(`${name}: ${['#', '+/uptime', 'a/#'].map(filter => `${filter} ${matches(filter, '$SYS/uptime')}`).join(', ')}`)
}
EOF
node show.js | tee got
diff want got && echo 'as described'
