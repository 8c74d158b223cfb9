#!/usr/bin/env bash
# github.com/mochi-mqtt/server/v2 v2.7.9 acknowledges a QoS 1 message that has user properties with reason
# code 0x01, which is not valid in PUBACK (MQTT 5.0, table 3-4), and echoes the properties. MQTT.js 5.17.0
# treats this as a malformed packet and closes the connection. An application that starts sending user
# properties, for example for tracing, can no longer publish to this broker at QoS 1.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
without user properties: acknowledged
with user properties: Malformed Packet: Invalid puback reason code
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
const mqtt = require('mqtt')
const client = mqtt.connect(process.argv[2], { protocolVersion: 5, reconnectPeriod: 0 })
client.on('error', error => {
  console.log('with user properties:', error.message)
  process.exit()
})
client.publish('t', 'plain', { qos: 1 }, error => {
  console.log('without user properties:', error?.message ?? 'acknowledged')
  client.publish('t', 'traced', { qos: 1, properties: { userProperties: { trace: '7' } } }, () => {})
})
setTimeout(() => process.exit(1), 20000)
EOF
go mod init example.com/show >log 2>&1 && go get github.com/mochi-mqtt/server/v2@v2.7.9 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
