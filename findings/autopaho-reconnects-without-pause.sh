#!/usr/bin/env bash
# autopaho in github.com/eclipse/paho.golang v0.24.0 waits 10 s after a failed connection attempt, but does
# not wait after an accepted connection closes. If a server accepts a client and then disconnects it with
# Quota exceeded (0x97), the client reconnects hundreds of times per second.
#
# A server should therefore refuse a client in the CONNACK, never after it. ReconnectBackoff does not help,
# because it counts only failed attempts.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
refused in CONNACK: 1 connection in 2 s
sent away after CONNACK: more than 50 connections in 2 s
EOF
cat >main.go <<'EOF'
package main

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
)

// connections counts a client's connections in two seconds to a server that sends the given response.
func connections(answer func(net.Conn)) int64 {
	listener, _ := net.Listen("tcp", "127.0.0.1:0")
	defer listener.Close()
	var n atomic.Int64
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			packets.ReadPacket(conn)
			n.Add(1)
			answer(conn)
			conn.Close()
		}
	}()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	server, _ := url.Parse("mqtt://" + listener.Addr().String())
	autopaho.NewConnection(ctx, autopaho.ClientConfig{ServerUrls: []*url.URL{server}, ClientConfig: paho.ClientConfig{ClientID: "meter"}})
	time.Sleep(2 * time.Second)
	return n.Load()
}

func main() {
	refused := connections(func(c net.Conn) { (&packets.Connack{ReasonCode: packets.ConnackQuotaExceeded}).WriteTo(c) })
	fmt.Printf("refused in CONNACK: %d connection in 2 s\n", refused)
	accepted := connections(func(c net.Conn) {
		(&packets.Connack{}).WriteTo(c)
		(&packets.Disconnect{ReasonCode: packets.DisconnectQuotaExceeded}).WriteTo(c)
	})
	if accepted > 50 {
		fmt.Println("sent away after CONNACK: more than 50 connections in 2 s")
	} else {
		fmt.Printf("sent away after CONNACK: %d connections in 2 s\n", accepted)
	}
}
EOF
go mod init example.com/show >log 2>&1 && go get github.com/eclipse/paho.golang@v0.24.0 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
