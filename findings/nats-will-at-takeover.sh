#!/usr/bin/env bash
# github.com/nats-io/nats-server/v2 v2.15.2: when a second connection takes over a client ID, the will message
# of the first connection is not published. It is published if the first connection fails on the network. In
# both cases the connection closes without DISCONNECT, so the will is required (MQTT 3.1.1, 3.1.2.5).
#
# If a device reconnects before the server detects the dead connection, subscribers that rely on its `offline`
# will message to reset their state never receive it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
the connection is cut: offline
the client connects again: nothing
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
const connect = (clientId, will) => mqtt.connectAsync({ host: '127.0.0.1', port: Number(process.argv[2]), clientId, will, reconnectPeriod: 0 })
async function show(what, end) {
  const watcher = await connect('watcher'), wills = []
  watcher.on('message', (topic, payload) => wills.push(payload.toString()))
  await watcher.subscribeAsync('pump', { qos: 1 })
  await end(await connect('pump', { topic: 'pump', payload: 'offline', qos: 1 }))
  await sleep(2000)
  console.log(`${what}: ${wills.join(' ') || 'nothing'}`)
  await watcher.endAsync()
}
show('the connection is cut', client => client.stream.destroy())
  .then(() => show('the client connects again', () => connect('pump')))
  .then(() => process.exit())
EOF
go mod init example.com/show >log 2>&1 && go get github.com/nats-io/nats-server/v2@v2.15.2 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
