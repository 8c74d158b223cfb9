#!/usr/bin/env bash
# github.com/nats-io/nats-server/v2 v2.15.2: `*` and `>` are ordinary characters in an MQTT topic filter
# (4.7.1), but the MQTT gateway treats them as NATS wildcards. A subscription to the literal topic
# `rating/*/hotel` also receives the messages of all other ratings, and a subscription to `rating/>` receives
# the whole subtree.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
rating/*/hotel: rating/*/hotel rating/five/hotel
rating/>: rating/*/hotel rating/> rating/five/hotel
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
const mqtt = require('mqtt'), { setTimeout: sleep } = require('timers/promises')
async function show(filter) {
  const client = await mqtt.connectAsync({ host: '127.0.0.1', port: Number(process.argv[2]), clientId: 'show' })
  const topics = []
  client.on('message', topic => topics.push(topic))
  await client.subscribeAsync(filter, { qos: 1 })
  for (const topic of ['rating/*/hotel', 'rating/five/hotel', 'rating/>']) await client.publishAsync(topic, 'good', { qos: 1 })
  await sleep(1000)
  console.log(`${filter}: ${topics.sort().join(' ')}`)
  await client.endAsync()
}
show('rating/*/hotel').then(() => show('rating/>')).then(() => process.exit())
EOF
go mod init example.com/show >log 2>&1 && go get github.com/nats-io/nats-server/v2@v2.15.2 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
