#!/usr/bin/env bash
# autopaho in github.com/eclipse/paho.golang v0.24.0: if the server temporarily rejects a queued message with
# PUBACK Quota exceeded (0x97), the client removes it from the queue as if it had been delivered. No error is
# reported: PublishViaQueue has already returned, and OnClientError is not called.
#
# The queue is meant for messages that must not be lost, and a full disk or a rate limit is temporary.
# Workaround: use Publish, which returns the reason code, and retry the message until it succeeds.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
server gets "one", answers 0x00
server gets "two", answers 0x97
server gets "three", answers 0x00
client: errors 0, queue: empty queue
EOF
cat >main.go <<'EOF'
package main

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"time"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/autopaho/queue/memory"
	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
)

func serve(listener net.Listener, done chan<- bool) {
	conn, _ := listener.Accept()
	for {
		packet, err := packets.ReadPacket(conn)
		if err != nil {
			return
		}
		switch p := packet.Content.(type) {
		case *packets.Connect:
			(&packets.Connack{}).WriteTo(conn)
		case *packets.Publish:
			answer := packets.Puback{PacketID: p.PacketID}
			if string(p.Payload) == "two" {
				answer.ReasonCode = packets.PubackQuotaExceeded
			}
			fmt.Printf("server gets %q, answers 0x%02x\n", p.Payload, answer.ReasonCode)
			answer.WriteTo(conn)
			if string(p.Payload) == "three" {
				done <- true
			}
		}
	}
}

func main() {
	listener, _ := net.Listen("tcp", "127.0.0.1:0")
	done := make(chan bool)
	go serve(listener, done)
	server, _ := url.Parse("mqtt://" + listener.Addr().String())
	errors, queue := 0, memory.New()
	client, _ := autopaho.NewConnection(context.Background(), autopaho.ClientConfig{
		ServerUrls: []*url.URL{server}, Queue: queue,
		ClientConfig: paho.ClientConfig{ClientID: "meter", OnClientError: func(error) { errors++ }},
	})
	for _, text := range []string{"one", "two", "three"} {
		client.PublishViaQueue(context.Background(), &autopaho.QueuePublish{Publish: &paho.Publish{Topic: "t", QoS: 1, Payload: []byte(text)}})
	}
	<-done
	time.Sleep(time.Second)
	_, err := queue.Peek()
	fmt.Printf("client: errors %d, queue: %v\n", errors, err)
}
EOF
go mod init example.com/show >log 2>&1 && go get github.com/eclipse/paho.golang@v0.24.0 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
