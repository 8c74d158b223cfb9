// Package replicas is a replicated log as any node uses it, and the catalog that says where each
// one is kept. Package replog has the raft groups of this node. Here a proposal finds the leader on
// whichever node that is, and the leader of each log brings its replicas to where the catalog has
// them. Queues and shards of sessions are its users.
//
//	queues, sessions --Propose--> ClusterLog --+--> replog.Group, if this node leads
//	                                           +--> Peers ==link==> ClusterLog of the leader
//
// The Controller has the log of the catalog, and with it what all nodes agree on: which nodes there
// are and which of them live (nodeepochs.go), documents, and what operators ask for
// (operatorcommands.go). A node that is alone has one too, without Peers.
//
// # Locks
//
//	ClusterLog.setting > ClusterLog.mu > Peers.mu
//
// # Rejected
//
//   - Questions about a log by gRPC, as other questions between nodes go. One that comes back on
//     the link proves that the link has lasted, which a partition relies on after it stood still;
//     and nodes of earlier builds ask so.
//   - A goroutine each for following nodes, sessions and queues. Nodes must be known before logs
//     are opened, and the logs of sessions and queues begin together, so that the disk is read
//     once.
package replicas
