// Package connector forwards published messages to remote MQTT brokers, Kafka, webhooks, databases
// and local programs, and imports messages from remote brokers and Kafka. It also republishes
// messages on the local broker.
//
// Each connector has a durable queue, connector.<name>, that captures the outbound messages, and a
// consumer group in that queue. The leader of each partition sends the partition's messages.
// Connectors therefore reuse the leader election, failover and acknowledgement tracking of queues,
// and need no message store of their own. A sender's in-memory state can be lost safely, because
// the next sender receives all unsettled messages.
//
// This package knows no protocol. Each kind of connector is a package below it; see package driver.
//
//	connectors.go     starting, reloading and stopping connectors
//	sourcequeue.go    consuming from the connector's own queue or another queue
//	sender*.go        in-flight messages of one partition
//	diagnosis.go      telling an outage from a large batch or a bad message
//	connection_*.go   reconnection, addresses and status topics
//	route_*.go        rows, previews and removed filters
//	retained_sync.go  sending existing retained messages
//	refused.go        inbound messages that cannot be published
//
// A message that the remote endpoint rejects permanently is dead-lettered, so that it does not
// block the messages after it. This applies only if the message itself is the cause. If the
// endpoint is unreachable or fails for all messages, the messages stay in the queue.
package connector
