#!/usr/bin/env bash
# github.com/eclipse/paho.mqtt.golang v1.5.1: a subscription that the server denies with SUBACK Failure (0x80)
# completes without an error. Error() returns nil. The code 128 appears only in SubscribeToken.Result(), which
# few applications check, so they wait for messages that will never arrive.
#
# In addition, a refused login causes two attempts: after "not authorized", the client immediately retries
# with MQTT 3.1. It therefore counts twice against limits on failed logins.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
server refuses a client of level 4
server refuses a client of level 3
connect: not Authorized
connect: <nil>
subscribe: <nil>, Result() map[secret/#:128]
EOF
cat >main.go <<'EOF'
package main

import (
	"fmt"
	"net"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/eclipse/paho.mqtt.golang/packets"
)

// serve refuses the first login, under both protocol versions, and denies every subscription.
func serve(listener net.Listener) {
	for n := 1; ; n++ {
		conn, _ := listener.Accept()
		packet, _ := packets.ReadPacket(conn)
		connack := packets.NewControlPacket(packets.Connack).(*packets.ConnackPacket)
		if n <= 2 {
			connack.ReturnCode = packets.ErrRefusedNotAuthorised
			fmt.Println("server refuses a client of level", packet.(*packets.ConnectPacket).ProtocolVersion)
			connack.Write(conn)
			conn.Close()
			continue
		}
		connack.Write(conn)
		packet, _ = packets.ReadPacket(conn)
		suback := packets.NewControlPacket(packets.Suback).(*packets.SubackPacket)
		suback.MessageID, suback.ReturnCodes = packet.(*packets.SubscribePacket).MessageID, []byte{0x80}
		suback.Write(conn)
	}
}

func main() {
	listener, _ := net.Listen("tcp", "127.0.0.1:0")
	go serve(listener)
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + listener.Addr().String()).SetClientID("meter"))
	for range 2 {
		token := client.Connect()
		token.Wait()
		fmt.Println("connect:", token.Error())
	}
	token := client.Subscribe("secret/#", 1, nil)
	token.Wait()
	fmt.Printf("subscribe: %v, Result() %v\n", token.Error(), token.(*mqtt.SubscribeToken).Result())
}
EOF
go mod init example.com/show >log 2>&1 && go get github.com/eclipse/paho.mqtt.golang@v1.5.1 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
