// Package proxy connects the node that has a client's socket to the node that owns its session.
//
// A client may connect to any node of a cluster. If another node owns its session, the receiving
// node authenticates the client and then proxies the client's bytes to and from the owner. All
// proxied clients of an event loop share one multiplexed connection (mux) per owner. The owner
// serves proxied clients like local clients.
//
// Forwarder is the socket's end, and Serve is the owner's end. A Tracker lets a connection move to
// another owner; see docs/design/reattach.md.
package proxy
