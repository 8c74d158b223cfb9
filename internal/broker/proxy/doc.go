// Package proxy holds the protocol between the node that has a client's socket and the node that
// owns its session: the header of a stream, the frames between its MQTT packets, and the Tracker
// that lets the connection move to another owner. See docs/design/reattach.md.
//
// The package does no I/O and knows nothing of the broker's connections.
package proxy
