#!/usr/bin/env bash
# RabbitMQ 4.2.5, MQTT plugin: topic names are altered in transit. `.` becomes `/`, which is documented, and
# `*` becomes `+`. The subscriber then receives a PUBLISH with a wildcard in its topic name, which MQTT
# forbids (4.7.1) and which makes strict clients disconnect. The cause is that the plugin maps topics to AMQP
# routing keys, where `.` separates words and `*` matches one word. In addition, `#` matches topics that begin
# with `$`, which violates 4.7.2.
#
# This script requires micromamba, because RabbitMQ needs Erlang.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(cat pid) && wait; epmd -kill >/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
micromamba create -y -q -p "$dir/rabbitmq" -c conda-forge rabbitmq-server=4.2.5 >log 2>&1 || { cat log; exit 1; }
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
sent sensor/v1.2, came sensor/v1/2
sent sensor/5*/rating, came sensor/5+/rating
sent sensor/*/rating, came sensor/+/rating
sent $own/state, came $own/state
EOF
cat >rabbitmq.conf <<'EOF'
listeners.tcp = none
mqtt.listeners.tcp.1 = 127.0.0.1:21883
log.file = false
log.console = false
EOF
echo '[rabbitmq_mqtt].' >enabled_plugins
export HOME=$dir PATH="$dir/rabbitmq/bin:$PATH" ERL_EPMD_ADDRESS=127.0.0.1 ERL_EPMD_PORT=21369 RABBITMQ_NODENAME=show@localhost RABBITMQ_DIST_PORT=21672 \
  RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='-kernel inet_dist_use_interface {127,0,0,1}' RABBITMQ_CONFIG_FILE=$dir/rabbitmq RABBITMQ_ENABLED_PLUGINS_FILE=$dir/enabled_plugins \
  RABBITMQ_MNESIA_BASE=$dir/data RABBITMQ_LOG_BASE=$dir/logs RABBITMQ_PID_FILE=$dir/pid RABBITMQ_FEATURE_FLAGS_FILE=$dir/flags RABBITMQ_GENERATED_CONFIG_DIR=$dir/generated
rabbitmq-server >server.log 2>&1 &
for _ in $(seq 180); do
  grep -q 'completed with' server.log && break
  sleep 1
done
cat >show.js <<'EOF'
const mqtt = require('mqtt'), { setTimeout: sleep } = require('timers/promises')
async function show() {
  const client = await mqtt.connectAsync('mqtt://127.0.0.1:21883', { username: 'guest', password: 'guest' })
  let sent
  client.on('message', topic => console.log(`sent ${sent}, came ${topic}`))
  await client.subscribeAsync('#')
  for (sent of ['sensor/v1.2', 'sensor/5*/rating', 'sensor/*/rating', '$own/state']) {
    await client.publishAsync(sent, 'on', { qos: 1 })
    await sleep(500)
  }
}
show().then(() => process.exit())
EOF
timeout 60 node show.js | tee got
diff want got && echo 'as described'
