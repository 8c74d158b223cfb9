package main

import (
	"fmt"
	"strings"
)

// suite is a set of workloads and the page that is written about them.
type suite struct {
	name      string
	workloads func() []workload
	brokers   string // who takes part unless -brokers says it
	seconds   float64
	title     string
	about     string // in front of the tables; %s is the machine
	parts     []part
}

// part of the page: the rows of one unit.
type part struct {
	title, text string
	units       []string
	file, chart string // bar chart and its title; "" for none
}

var suites = []*suite{
	{
		name: "pubsub", workloads: pubsub, brokers: "floor,millrace,mosquitto", seconds: 3, title: "Benchmarks",
		about: "Written by `make bench-peers`" + ` (tools/ratio); do not edit. Every broker runs alone beside the load generator, on loopback, in a
fresh process per run, and they take turns. Figures are medians, with the least and the greatest in brackets where there are several. A
run that lost, repeated or reordered a message, refused one, or lowered its quality of service, has no figure. Durable queues have
[a page of their own](durable/README.md).

The primary figure is CPU time of the broker's process per million deliveries (or connections), as a multiple of what ` + "`tools/floor`" + `
needs for the same traffic in the same run: a bare epoll loop without any state, which copies a PUBLISH to whoever subscribed to that
very topic. It is a yardstick, not an optimum. CPU time holds when the machine is noisy and carries over to bigger ones; rates do neither.
`,
		parts: []part{
			{"Cost of a message", "", []string{"x floor"}, "cost.svg",
				"CPU of the broker per unit of work, as a multiple of the floor (logarithmic; shorter is better)"},
			{"Memory", "", []string{"B each"}, "memory.svg", "resident bytes of the broker (logarithmic; shorter is better)"},
			{"Stores", "Peers that keep this in memory only do less than those that write it to disk.", []string{"CPU-s/M"}, "stores.svg",
				"CPU seconds of the broker per million messages stored or replayed (logarithmic; shorter is better)"},
			{"Rates", "Deliveries and connections per second, with broker and load generator on the same cores: they depend on what else the machine does.",
				[]string{"/s"}, "", ""},
			{"Latency", "p99 from the moment a message was due. Rows with a rate show how a broker that is not busy answers; the others how long its queues get.",
				[]string{"ms p99"}, "", ""},
		},
	},
	{
		name: "durable", workloads: durable, brokers: "floor,millrace,jetstream,quorum", seconds: 2, title: "Durable queues",
		about: "Written by `make bench-durable`" + ` (tools/ratio -suite durable); do not edit. Whoever acknowledges a message has it on disk: Millrace as it
comes, NATS JetStream with ` + "`sync_interval: always`" + `, RabbitMQ with quorum queues. Messages have 1 KiB. Each broker runs alone beside its
load generator, on loopback and on the same disk, in a fresh process per run, and they take turns. Millrace is driven over MQTT 5.0, JetStream
over its own protocol, RabbitMQ over AMQP 0.9.1 with publisher confirms (tools/brokers/queuebench): each message is settled by itself, and each group
must get each message once, in the order of its publisher and partition. There are 16 publishers with 256 messages in
flight each; JetStream has 16 each where it must deliver at the same time, since it delivers nothing with more. A run in which that was not so has no figure. Figures are medians,
with the least and the greatest in brackets.

The floor is a file that is written again and again, with fdatasync after each record of 1 KiB (latency) or after each 64 KiB (all else).
CPU time is that of the broker's processes; it carries over to other machines. Rates and latencies do not: the load generator runs on the same
cores. "The log alone" is ` + "`go test ./internal/wal -run - -bench Append`" + `: 4,000 records of 1 KiB on their way, by callback, which is how
partitions use the log, and with a goroutine waiting for each. Millrace's 10, 100 and 1000 partitions are one queue; those of the others are 10
queues or streams. Recovery is from kill -9, with the log in the page cache, to the first connection that is served.
`,
		parts: []part{
			{"Cost of a message", "CPU seconds of the broker per million messages.", []string{"CPU-s/M"}, "cost.svg",
				"CPU seconds of the broker per million messages (logarithmic; shorter is better)"},
			{"Partitions and groups", "The same as multiples of the broker's own cost with one partition, and one group.", []string{"x one"}, "", ""},
			{"Rates", "Messages per second.", []string{"/s"}, "rate.svg", "messages per second (logarithmic; longer is better)"},
			{"Latency", "From the moment a message was due to its acknowledgement, one in flight.", []string{"us", "x floor"}, "", ""},
			{"Disk", "Bytes given to the disk per byte of payload, with preallocation and what is copied later, while messages are enqueued and dequeued. " +
				"That of the log alone is without them.", []string{"x payload"}, "", ""},
			{"Backlog and recovery", "Resident memory after a restart, less that of an empty broker, per message of backlog; and the restart itself.",
				[]string{"B each", "GB/s", "ms"}, "", ""},
		},
	},
	{
		name: "cluster", workloads: clusters, brokers: "millrace,jetstream,quorum", seconds: 3, title: "Replicated queues",
		about: "Written by `make bench-cluster`" + ` (tools/ratio -suite cluster); do not edit. Three nodes of each broker on one machine, on loopback and on the same
disk, which they share with the load generator. Each message is on the disks of two nodes at least when it is acknowledged, and all three keep it: Millrace as
it comes, NATS JetStream with three replicas and ` + "`sync_interval: always`" + `, RabbitMQ with quorum queues of three members. A run in which a node wrote
less than the messages has no figure, nor has one that lost, repeated or reordered any. Clients are spread over the nodes, whoever leads. All else is as with
[one node](../durable/README.md).

CPU time is summed over the nodes; it carries over to other machines. Rates and latencies do not: seven processes share the cores.
`,
		parts: []part{
			{"Cost of a message", "CPU seconds of all nodes per million messages.", []string{"CPU-s/M"}, "cost.svg",
				"CPU seconds of all nodes per million messages (logarithmic; shorter is better)"},
			{"Beside one node", "The same as multiples of what it costs a node of Millrace that is alone.", []string{"x one node"}, "", ""},
			{"Partitions", "The same as multiples of the broker's own cost with one partition.", []string{"x one"}, "", ""},
			{"Rates", "Messages per second.", []string{"/s"}, "rate.svg", "messages per second (logarithmic; longer is better)"},
			{"Latency", "From the moment a message was due to its acknowledgement, one in flight.", []string{"us"}, "", ""},
			{"Cold start", "From the start of three nodes that were killed at once, with a backlog in the page cache, until each partition has acknowledged a message.",
				[]string{"ms"}, "", ""},
		},
	},
	{
		name: "history", workloads: histories, brokers: "millrace", seconds: 6, title: "What the history costs",
		about: "Written by `make bench-history`" + ` (tools/ratio -suite history); do not edit. Each workload runs on two fresh nodes at the same time, so that both
meet the same machine: one as it comes, and one without the history. Figures are medians of the rounds, with the least and the greatest in brackets.
With ` + "`-args '--set history.enabled=false'`" + ` neither has it, and what differs is noise.
`,
		parts: []part{
			{"Without the history", "CPU seconds of the broker per million deliveries.", []string{"CPU-s/M"}, "", ""},
			{"With it", "The same, and p99 from the moment a message was due, as multiples of those of the other node.", []string{"x off"}, "", ""},
		},
	},
	{
		name: "rankings", workloads: rankings, brokers: "millrace,mosquitto,nats,rabbitmq,jetstream,quorum", seconds: 8, title: "The workloads of public rankings",
		about: "Written by `make bench-rankings`" + ` (tools/ratio -suite rankings); do not edit. The figures are of this machine and this load generator, and cannot be put beside the published ones.
Where the load averages below are above the number of cores the machine was busy with other work: latencies and the rates of mqperf say little then, and costs are higher for all.

**Open MQTT Benchmark Suite**, its enterprise set at **a tenth** of the deliveries and for seconds instead of half an hour: 5,000 pairs with a message a second each; 5 topics with 50 a second to 100 subscribers;
5,000 publishers with a message a second to a shared group of 50. All have QoS 1 and 16 bytes. The rates are given, so cost and latency tell brokers apart. NATS and RabbitMQ have no shared subscriptions in MQTT.
As it comes NATS grants 1,000 subscriptions of QoS 1. Its limits are raised here. The first two are run at **a hundredth** too, 500 pairs and ten subscribers, for brokers that cannot keep up with a tenth on two cores. At a tenth NATS takes all the processor time it gets and closes connections, whose messages are then missing: that is overload.

**mqperf**, at **an eighth**: one sender of 25 threads and one receiver of 25, 100 characters, three nodes that acknowledge what is synced to the disks of two, set as for [replicated queues](../cluster/README.md).
A thread is a connection here, and has 5 messages on their way at all times; the original sends batches of 1 to 10, and waits for each.

At their own size, against any MQTT broker and from another machine:

    millrace bench p2p-50K-50K-50K-50K --broker HOST:1883
    millrace bench fanout-5-1000-5-250K --broker HOST:1883
    millrace bench sharedsub-50K-500-50K-50K --broker HOST:1883
    millrace bench mqperf --broker HOST1:1883,HOST2:1883,HOST3:1883

` + "`millrace bench list NAME`" + ` gives each as a file.
`,
		parts: []part{
			{"Cost of a message", "CPU seconds of the broker, or of all its nodes, per million deliveries.", []string{"CPU-s/M"}, "cost.svg",
				"CPU seconds per million deliveries (logarithmic; shorter is better)"},
			{"Rates", "Deliveries per second.", []string{"/s"}, "", ""},
			{"Latency", "p99 from the moment a message was due to its delivery.", []string{"ms p99"}, "", ""},
		},
	},
}

func findSuite(name string) (*suite, error) {
	var names []string
	for _, s := range suites {
		if s.name == name {
			return s, nil
		}
		names = append(names, s.name)
	}
	return nil, fmt.Errorf("no suite %q, only %s", name, strings.Join(names, ", "))
}
