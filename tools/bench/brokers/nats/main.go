// Command nats runs a NATS server for benchmarks with MQTT or native JetStream clients. JetStream
// is always enabled, because NATS needs it for MQTT. Logging is off, and the limits are too high
// for the load to reach. It is a separate module to keep its dependencies out of Millrace's go.mod.
package main

import (
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

func main() {
	port := flag.Int("port", 1883, "MQTT port on 127.0.0.1; 0 disables MQTT")
	client := flag.Int("client", server.RANDOM_PORT, "NATS client port on 127.0.0.1")
	dir := flag.String("data", "", "JetStream data directory")
	sync := flag.Bool("sync", false, "sync each message to disk before acknowledging it (sync_interval: always)")
	name := flag.String("name", "peer", "name of this node")
	cluster := flag.Int("cluster", 0, "cluster port on 127.0.0.1; 0 disables clustering")
	routes := flag.String("routes", "", "comma-separated nats://HOST:PORT URLs of all cluster nodes")
	flag.Parse()
	o := &server.Options{
		ServerName: *name, Host: "127.0.0.1", Port: *client, NoLog: true, NoSigs: false, SyncAlways: *sync,
		MaxConn: 1 << 20, MaxPending: 256 << 20, WriteDeadline: time.Minute,
		JetStream: true, StoreDir: *dir, JetStreamMaxMemory: 4 << 30, JetStreamMaxStore: 8 << 30,
		// NATS limits the sum of MaxAckPending over a session's subscriptions to 65,535, and counts
		// QoS 2 subscriptions twice. A MaxAckPending of 8192 leaves enough for the five
		// subscriptions per subscriber that the benchmarks use.
		MQTT: server.MQTTOpts{Host: "127.0.0.1", Port: *port, MaxAckPending: 8192, AckWait: time.Minute},
	}
	// Raise the default limit of 1,000 JetStream consumers, because each QoS 1 subscription uses
	// one.
	o.JetStreamLimits.DefaultMaxConsumers = 1 << 20
	if *cluster != 0 {
		o.Cluster = server.ClusterOpts{Name: "peers", Host: "127.0.0.1", Port: *cluster}
		o.Routes = server.RoutesFromStr(*routes)
	}
	s, err := server.NewServer(o)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	s.Start()
	s.WaitForShutdown()
}
