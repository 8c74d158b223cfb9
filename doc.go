// Package millrace embeds Millrace, an MQTT 3.1.1 and 5.0 broker with durable queues, in a Go
// program. The millrace command is built on this package.
//
//	cfg := millrace.Defaults() // listens on :1883 and stores data in ./millrace-data
//	node, err := millrace.Start(ctx, cfg, slog.Default())
//	if err != nil {
//		return err
//	}
//	defer node.Stop(context.Background())
//
//	_, err = node.Subscribe(ctx, "sensors/#", 1, func(m millrace.Message) error {
//		fmt.Printf("%s: %s\n", m.Topic, m.Payload)
//		return nil
//	})
//	if err != nil {
//		return err
//	}
//	err = node.Publish(ctx, millrace.Message{Topic: "sensors/1", Payload: []byte("21.5"), QoS: 1})
//
// A node needs no external service. One process can run several nodes if their addresses and data
// directories differ.
//
// # Overview
//
//   - [Config] describes listeners, queues, connectors and all other settings.
//   - [Start] starts a [Node], and [Node.Stop] shuts it down.
//   - [Node.Publish] and [Node.Subscribe] exchange messages without a network listener.
//   - [Node.InProcessConn] connects any MQTT client library in process.
//   - [OnConnect] and [OnDisconnect] report client connections.
//   - [WithAccess] adds custom authentication and authorization.
//   - [Node.Backup], [Restore], [Recover] and [CheckData] maintain the data directory.
//
// # Goroutines
//
// A node serves all clients on a few event loops. Message handlers, connection callbacks and
// Access.Connect run on other goroutines, so they may block without delaying other clients. The
// methods of [Rights] and [Mechanism], and ClusterAccess.Rights, run on the event loops and must
// not block. The node does not recover from a panic in any of these.
//
// # Compatibility
//
// The public API consists of this package and the packages mqtt and topic. Before version 1.0, a
// minor release may change it, as noted in the changelog. From 1.0 on, it follows semantic
// versioning. Structs may gain fields, so use field names in literals.
package millrace
