// Command nats is NATS server as tools/brokers runs it, for MQTT or for JetStream's own clients:
// JetStream (which its MQTT needs) on the folder that it is given, no limit that the load could
// meet, no log. It has a module of its own, so that its dependencies are not Millrace's.
package main

import (
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

func main() {
	port := flag.Int("port", 1883, "port of MQTT on 127.0.0.1; 0: no MQTT")
	client := flag.Int("client", server.RANDOM_PORT, "port of NATS' own protocol on 127.0.0.1")
	dir := flag.String("data", "", "folder of JetStream")
	sync := flag.Bool("sync", false, "what is acknowledged is on disk: sync_interval always")
	name := flag.String("name", "peer", "name of this node")
	cluster := flag.Int("cluster", 0, "port of other nodes on 127.0.0.1; 0: there are none")
	routes := flag.String("routes", "", "nats://HOST:PORT of all nodes, comma separated")
	flag.Parse()
	o := &server.Options{
		ServerName: *name, Host: "127.0.0.1", Port: *client, NoLog: true, NoSigs: false, SyncAlways: *sync,
		MaxConn: 1 << 20, MaxPending: 256 << 20, WriteDeadline: time.Minute,
		JetStream: true, StoreDir: *dir, JetStreamMaxMemory: 4 << 30, JetStreamMaxStore: 8 << 30,
		// The limits of all subscriptions of a session together may not exceed 65,535, and QoS 2
		// counts twice. A subscriber of the rankings has five.
		MQTT: server.MQTTOpts{Host: "127.0.0.1", Port: *port, MaxAckPending: 8192, AckWait: time.Minute},
	}
	o.JetStreamLimits.DefaultMaxConsumers = 1 << 20 // each subscription of QoS 1 is one; else 1,000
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
