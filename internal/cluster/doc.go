// Package cluster joins the nodes of a cluster: who they are, whether they live, and the links on
// which their replicated logs talk.
//
//	               Send, Post         frames         RaftGroups.Receive, MessageHandler.Message
//	logs, queues -------------> link ========> link ------------------------> logs, queues
//	                                                                                ^
//	           a beat every 25 ms ===========> heartbeat ---- NodeDown, NodeUp -----+
//	Ask ================== gRPC =============> RPCMethod (who are you, may I join)
//
// # Links
//
// Two nodes have one link, dialled by the one with the higher number: a stream for frames, and a
// connection for beats alone, with goroutines of their own, so that neither a busy log nor a slow
// disk makes a node look dead. Each connection begins with a hello from both sides: the versions of
// the protocol, the cluster, the node and its folder. Who belongs to another cluster, has an
// unknown number, or comes with another folder than the node of that number had is refused, with
// the reason. Snapshots have connections of their own, questions go by gRPC, and what other
// packages say to their like on another node has one each (Mesh.HandleStreams), so that it may wait
// without holding up logs.
//
// Where the direct way does not work the connections of a link, and all others, go over a third
// node, which copies bytes (relayvianode.go). A node that misses another one tells all that it can
// find where it is now (rediscover.go).
//
// A link lives as a whole. It ends when one of its connections does, when what was sent on one does
// not arrive for two seconds (stalldetector.go), or after 150 ms of silence, counted while this
// node itself could run; more if beats came late lately, or the other node says that its own did.
// Its end is told as NodeDown, also when the next link is there at once: a message may have been
// lost.
//
// # Who may connect
//
// With certificates both sides show one, of the cluster's own authority and with the name PeerName.
// Without them only loopback addresses are accepted, and both sides have to be of one user or of
// root, unless there is a token. That is compared in any case.
package cluster
