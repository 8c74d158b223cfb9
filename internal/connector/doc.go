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
//	connectors.go            starting, reloading and stopping connectors
//	driver.go                the functions that each kind of connector registers
//	sourcequeue.go           consuming from the connector's own queue or another queue
//	connectionkeeper.go      reconnection and state of one connection
//	progressconn.go          timeouts that measure the time without progress
//	partitionsender.go       in-flight messages of one partition
//	diagnosis.go             telling an outage from a large batch or a bad message
//	scout.go                 sending messages from beyond a buffer that bad messages have filled
//	routehistory.go          filters that were removed from the settings
//	topicmapping.go          mapping between local and remote topics
//	transformation.go        applying expressions before a message is sent
//	rowbuilder.go            turning a message into rows
//	sparkplug.go             decoding Sparkplug B messages for expressions
//	preview.go               applying routes to recorded messages
//	brokerconnection.go      MQTT client connection
//	brokersink.go            sending to a remote broker
//	localroutes.go           republishing on the local broker
//	batchedread.go           reading acknowledgements in batches
//	exactlyonce.go           exactly-once delivery to a remote broker at QoS 2
//	inboundbridge.go         receiving from a remote broker
//	inboundsubscriptions.go  subscribing, and refreshing retained messages
//	sharedconnection.go      both directions on one connection
//	statustopics.go          publishing the state of a bridge
//	webhook.go               HTTP requests
//	webhooksink.go           concurrency and batching of HTTP requests
//	lineprotocol.go          encoding rows for InfluxDB
//	postgres.go              connecting to PostgreSQL, tables and statements
//	postgressink.go          exactly-once delivery to PostgreSQL
//	postgresprogress.go      noticing lost rows and other writers
//	kafkaclient.go           connecting to Kafka
//	kafkasink.go             producing to Kafka
//	kafkatransactions.go     exactly-once delivery to Kafka with transactions
//	kafkaconsumer.go         consuming from Kafka
//	programsink.go           sending to a local program
//	retainedsync.go          sending existing retained messages
//
// To add a kind of connector, add an entry to the table in package config, and a file that
// implements the sink interface and registers a driver. See CONTRIBUTING.md.
//
// A message that the remote endpoint rejects permanently is dead-lettered, so that it does not
// block the messages after it. This applies only if the message itself is the cause. If the
// endpoint is unreachable or fails for all messages, the messages stay in the queue.
package connector
