#!/usr/bin/env bash
# github.com/mochi-mqtt/server/v2 v2.7.9: a subscriber that sets Receive Maximum receives the first messages
# of a burst, then a few out of order, and then no more, although it has acknowledged all of them. The rest
# are delivered only after a reconnect. Without the property, all messages arrive in order. Constrained
# devices set a low Receive Maximum and therefore appear to lose messages.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
Receive Maximum none: all of 50 arrive, in order
Receive Maximum 5: not all of 50 arrive, not in order
EOF
cat >main.go <<'EOF'
package main

import (
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"

	mochi "github.com/mochi-mqtt/server/v2"
	"github.com/mochi-mqtt/server/v2/hooks/auth"
	"github.com/mochi-mqtt/server/v2/listeners"
)

func main() {
	server := mochi.New(&mochi.Options{Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
	server.AddHook(new(auth.AllowHook), nil)
	listener, _ := net.Listen("tcp", "127.0.0.1:0")
	server.AddListener(listeners.NewNet("tcp", listener))
	server.Serve()
	client := exec.Command("node", "show.js", "mqtt://"+listener.Addr().String())
	client.Stdout, client.Stderr = os.Stdout, os.Stderr
	client.Run()
}
EOF
cat >show.js <<'EOF'
const mqtt = require('mqtt'), { setTimeout: sleep } = require('timers/promises')
const version = { protocolVersion: 5 }
async function burst(receiveMaximum) {
  const subscriber = await mqtt.connectAsync(process.argv[2], { ...version, properties: { receiveMaximum } })
  subscriber.handleMessage = (packet, acknowledge) => setTimeout(acknowledge, 10) // simulates processing time
  const arrived = []
  subscriber.on('message', (topic, payload) => arrived.push(Number(payload)))
  await subscriber.subscribeAsync('t', { qos: 1 })
  const publisher = await mqtt.connectAsync(process.argv[2], version)
  for (let i = 0; i < 50; i++) publisher.publish('t', String(i), { qos: 1 })
  await sleep(4000)
  const all = arrived.length === 50 ? 'all' : 'not all', ordered = arrived.every((n, i) => i === 0 || n > arrived[i - 1]) ? 'in order' : 'not in order'
  console.log(`Receive Maximum ${receiveMaximum ?? 'none'}: ${all} of 50 arrive, ${ordered}`)
}
burst().then(() => burst(5)).then(() => process.exit())
EOF
go mod init example.com/show >log 2>&1 && go get github.com/mochi-mqtt/server/v2@v2.7.9 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
