// Package connect sends what is published here to other brokers, to Kafka and to webhooks, and
// fetches from other brokers.
//
// Each connector has a durable queue, connector.<name>, that captures what is to be sent, and a
// consumer group in it. The node that leads a partition of the queue sends its messages: so
// election, failover and what was settled are those of queues, and there is no second store. All
// that a worker has in memory may be forgotten: the next one gets what was not settled.
//
//	connectors.go         the connectors of a node
//	sourcequeue.go        a queue that a connector sends, its own or another
//	connectionkeeper.go   one connection: who has it, when it is made again, and how it stands
//	partitionsender.go    one partition: what is on its way, and who is to blame when that fails
//	topicmapping.go       topics here and there
//	brokerconnection.go   a connection to a broker
//	brokersink.go         messages to another broker
//	batchedread.go        whose answers are read many at a time
//	exactlyonce.go        the same at QoS 2, each one once
//	inboundbridge.go      messages from another broker
//	webhook.go            a server that gets a POST for each message
//	kafkasink.go          Kafka
//	kafkatransactions.go  the same in transactions, each one once
//	kafkaconsumer.go      and what comes from there
//	programsink.go        a program on this machine
//	retainedsync.go       what is retained, for a connector that is new
//
// Another kind is a type with the methods of sink, and a line in connector.open:
// docs/connector-kinds.md.
//
// What the other side refuses for good becomes a dead letter of the queue, so that it stops nobody.
// That has to be the message's own fault: a side that refuses everything, or cannot be reached,
// makes all of them wait.
package connect
