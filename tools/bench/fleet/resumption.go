package main

import (
	"context"
	"crypto/tls"
	"io"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

const (
	resumedAfterRestart = "TLS sessions resumed after a restart, of {n}"
	resumedOnOtherNode  = "TLS sessions resumed on another node, of {n}"
)

// measureResumption counts how many of n clients resume their TLS session after the broker was
// killed and restarted. For Millrace, it also counts how many resume their session on another node
// of a cluster.
func (c *comparison) measureResumption(ctx context.Context, b *brokers.Builder, program, broker string, n int) error {
	p, err := b.Start(ctx, program)
	if err != nil {
		return err
	}
	clients := makeTLSClients(n)
	if _, err := countResumed(ctx, clients, p.Addr); err != nil {
		p.Stop()
		return err
	}
	if p, err = b.Restart(ctx, p); err != nil {
		return err
	}
	resumed, err := countResumed(ctx, clients, p.Addr)
	p.Stop()
	if err != nil {
		return err
	}
	c.addValue(resumedAfterRestart, broker, resumed)
	if program != "millrace" {
		return nil
	}
	cluster, err := b.StartCluster(ctx, program)
	if err != nil {
		return err
	}
	defer cluster.Stop()
	clients = makeTLSClients(n)
	for _, node := range cluster.Nodes[:2] {
		if resumed, err = countResumed(ctx, clients, node.Addr); err != nil {
			return err
		}
	}
	c.addValue(resumedOnOtherNode, broker, resumed)
	return nil
}

// makeTLSClients returns n clients that each keep their latest session ticket. Half use TLS 1.2.
func makeTLSClients(n int) []tls.Dialer {
	clients := make([]tls.Dialer, n)
	for i := range clients {
		clients[i].Config = &tls.Config{
			ServerName: "broker", InsecureSkipVerify: true, ClientSessionCache: tls.NewLRUClientSessionCache(1),
			MaxVersion: []uint16{tls.VersionTLS12, tls.VersionTLS13}[i%2],
		}
	}
	return clients
}

// countResumed connects each client once and returns the number of resumed TLS sessions.
func countResumed(ctx context.Context, clients []tls.Dialer, address string) (resumed float64, err error) {
	for _, client := range clients {
		conn, err := client.DialContext(ctx, "tcp", address)
		if err != nil {
			return 0, err
		}
		if conn.(*tls.Conn).ConnectionState().DidResume {
			resumed++
		}
		// Send a CONNECT and read the CONNACK, because a TLS 1.3 client stores its session ticket
		// only when it reads from the connection after the handshake.
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		_, err = conn.Write((&mqtt.Connect{CleanStart: true}).Append(nil, mqtt.V311))
		if err == nil {
			_, err = io.ReadFull(conn, make([]byte, 4))
		}
		_ = conn.Close()
		if err != nil {
			return 0, err
		}
	}
	return resumed, nil
}
