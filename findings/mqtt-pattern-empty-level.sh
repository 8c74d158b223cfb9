#!/usr/bin/env bash
# mqtt-pattern 2.1.1 and mqtt-regex 1.1.0 (npm; used to route messages to handlers): `+` does not match an
# empty topic level. In MQTT it matches any single level, so a broker delivers `/finance` to `+/+` (the
# example in 4.7.1.3) and `line//temperature` to `line/+/temperature`. The application acknowledges these
# messages but calls no handler. In mqtt-regex, `a/b` also matches the topic `a/b/`.
#
# Workaround: avoid empty topic levels, or use mqtt-match 3.0.0, which handles them correctly.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt-pattern@2.1.1 mqtt-regex@1.1.0 mqtt-match@3.0.0 >/dev/null

cat >want <<'EOF'
+/+ ~ /finance: pattern false, regex false, match true
line/+/temperature ~ line//temperature: pattern false, regex false, match true
line/+/temperature ~ line/1/temperature: pattern true, regex true, match true
a/b ~ a/b/: pattern false, regex true, match false
EOF
cat >show.js <<'EOF'
const pattern = require('mqtt-pattern'), regex = require('mqtt-regex'), match = require('mqtt-match')
const matches = match.default || match
for (const [filter, topic] of [['+/+', '/finance'], ['line/+/temperature', 'line//temperature'], ['line/+/temperature', 'line/1/temperature'], ['a/b', 'a/b/']]) {
  console.log(`${filter} ~ ${topic}: pattern ${pattern.matches(filter, topic)}, regex ${regex(filter).regex.test(topic)}, match ${matches(filter, topic)}`)
}
EOF
node show.js | tee got
diff want got && echo 'as described'
