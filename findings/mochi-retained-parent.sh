#!/usr/bin/env bash
# github.com/mochi-mqtt/server/v2 v2.7.9: the filter `pump/#` also matches the topic `pump` (4.7.1.2), and the
# broker delivers live messages accordingly. On subscribe, however, it sends only the retained messages below
# `pump` and omits the one on `pump` itself. A subscriber therefore misses state retained on the parent topic
# (`pump`: on) after each restart.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --silent --no-audit --no-fund mqtt@5.17.0 >/dev/null

cat >want <<'EOF'
as they are published: pump pump/speed
retained, to who subscribes later: pump/speed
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
async function watch() {
  const client = await mqtt.connectAsync(process.argv[2]), topics = []
  client.on('message', topic => topics.push(topic))
  await client.subscribeAsync('pump/#')
  return topics
}
async function show() {
  const before = await watch(), publisher = await mqtt.connectAsync(process.argv[2])
  for (const topic of ['pump', 'pump/speed']) await publisher.publishAsync(topic, 'on', { retain: true, qos: 1 })
  const after = await watch()
  await sleep(1000)
  console.log(`as they are published: ${before.sort().join(' ')}`)
  console.log(`retained, to who subscribes later: ${after.sort().join(' ')}`)
}
show().then(() => process.exit())
EOF
go mod init example.com/show >log 2>&1 && go get github.com/mochi-mqtt/server/v2@v2.7.9 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
