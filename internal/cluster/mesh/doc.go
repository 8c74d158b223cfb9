// Package mesh connects the nodes of a cluster. It authenticates peers, detects their failure, and
// carries the messages of replicated logs and queues.
//
//	              Send, Post        frames        RaftGroups, MessageHandler
//	logs, queues ------------> link ======> link ---------------------> logs, queues
//	                                                                         ^
//	     heartbeat every 25 ms ===========> failure detector -- NodeDown ----+
//	Call ================= gRPC ==========> RPCMethod (identify, join, ...)
//
// # Links
//
// Each pair of nodes has one link, dialed by the node with the higher number. A link has one
// connection for frames and a separate one for heartbeats, each with its own goroutines, so that
// neither a busy log nor a slow disk makes a node appear dead. Each stream registered with
// Mesh.HandleStreams adds another connection, so that back pressure on the stream does not delay
// the logs. Snapshots use dedicated connections, and requests use gRPC.
//
// Every connection except gRPC starts with an exchange of hello messages, which carry the supported
// protocol versions and the IDs of the cluster, the node and its data directory. A node is refused
// if it belongs to another cluster, has an unknown number, or has a different data directory than
// the one recorded for its number. The refused node is sent the reason.
//
// If two nodes cannot connect directly, all connections between them are relayed through a third
// node (relayvianode.go). A node that cannot reach a peer announces its own address to every
// address that the peer might have (rediscover.go).
//
// A link fails as a whole. It closes when any of its connections closes, when sent data is not
// acknowledged for two seconds (stalldetector.go), or after 150 ms without a heartbeat. Time during
// which this node was paused does not count toward the heartbeat timeout. That timeout grows by
// two round trips (roundtrip.go). It also grows if
// recent heartbeats arrived late, or if the peer reports that it sent heartbeats late. A closed
// link is always reported as NodeDown, even if a new link replaces it at once, because messages may
// have been lost.
//
// # Authentication
//
// With TLS, both sides present a certificate that is signed by the cluster's CA and valid for
// PeerName. Without TLS, only loopback addresses are accepted. With neither TLS nor a token, the
// peer must also run as the same OS user or as root. The token is checked in every case.
package mesh
