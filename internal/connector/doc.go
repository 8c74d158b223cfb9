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
//	connectors.go    starting, reloading and stopping connectors
//	driver.go        what each kind of connector registers and implements
//	sourcequeue.go   consuming from the connector's own queue or another queue
//	sender*.go       in-flight messages of one partition
//	diagnosis.go     telling an outage from a large batch or a bad message
//	connection_*.go  reconnection, addresses, proxies and timeouts
//	route_*.go       topic mappings, rows, previews and removed filters
//	retained_*.go    sending and fetching existing retained messages
//	broker_*.go      the MQTT connection and sink of bridges and local routes
//	bridge_*.go      receiving from a remote broker, its sessions and status topics
//	local_routes.go  republishing on the local broker
//	webhook_*.go     HTTP requests, and rows for InfluxDB and NDJSON
//	postgres_*.go    exactly-once delivery to PostgreSQL
//	kafka_*.go       producing to and consuming from Kafka
//	program_sink.go  sending to a local program
//
// To add a kind of connector, add an entry to the table in package config, and a file that
// implements the sink interface and registers a driver. See CONTRIBUTING.md.
//
// A message that the remote endpoint rejects permanently is dead-lettered, so that it does not
// block the messages after it. This applies only if the message itself is the cause. If the
// endpoint is unreachable or fails for all messages, the messages stay in the queue.
package connector
