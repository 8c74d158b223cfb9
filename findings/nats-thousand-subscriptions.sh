#!/usr/bin/env bash
# github.com/nats-io/nats-server/v2 v2.15.2: by default, a server grants only 1,000 MQTT subscriptions at QoS
# 1 across all clients. Each subscription is a consumer of the same JetStream stream, and a stream is limited
# to 1,000 consumers. The next SUBACK returns Failure (0x80). QoS 0 has no such limit. To raise it, set
# `default_max_consumers` in the JetStream limits.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
as it comes
QoS 0: 1050 of 1050 granted
QoS 1: 1000 of 1050 granted, then 128
with default_max_consumers 2000
QoS 0: 1050 of 1050 granted
QoS 1: 1050 of 1050 granted
EOF
cat >main.go <<'EOF'
package main

import (
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

func main() {
	options := &server.Options{ServerName: "show", Host: "127.0.0.1", Port: server.RANDOM_PORT, NoLog: true, JetStream: true, StoreDir: "data",
		MQTT: server.MQTTOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT}}
	options.JetStreamLimits.DefaultMaxConsumers, _ = strconv.Atoi(os.Args[1])
	s, err := server.NewServer(options)
	if err != nil {
		panic(err)
	}
	s.Start()
	if !s.ReadyForConnections(time.Minute) {
		panic("not ready")
	}
	client := exec.Command("node", "show.js", strconv.Itoa(options.MQTT.Port))
	client.Stdout, client.Stderr = os.Stdout, os.Stderr
	client.Run()
}
EOF
cat >show.js <<'EOF'
const mqtt = require('mqtt')
async function show(qos) {
  let granted = 0, refusal = ''
  for (let c = 0; c < 35; c++) {
    const client = await mqtt.connectAsync({ host: '127.0.0.1', port: Number(process.argv[2]), clientId: `device-${qos}-${c}` })
    client.on('packetreceive', p => p.cmd === 'suback' && (p.granted[0] === qos ? granted++ : refusal = `, then ${p.granted[0]}`))
    for (let i = 0; i < 30; i++) await client.subscribeAsync(`device/${c}/${i}`, { qos }).catch(() => {})
  }
  console.log(`QoS ${qos}: ${granted} of 1050 granted${refusal}`)
}
show(0).then(() => show(1)).then(() => process.exit())
EOF
go mod init example.com/show >log 2>&1 && go get github.com/nats-io/nats-server/v2@v2.15.2 >>log 2>&1 && go build -mod=mod -o show . >>log 2>&1 || { cat log; exit 1; }
{ echo 'as it comes'; ./show 0; rm -r data; echo 'with default_max_consumers 2000'; ./show 2000; } | tee got
diff want got && echo 'as described'
