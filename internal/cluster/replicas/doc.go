// Package replicas makes replicated logs usable from any node of a cluster, and runs the catalog
// that records where their replicas belong. It builds on package replog, which runs the Raft groups
// of a single node. This package forwards each proposal to the leader, and has each leader move its
// replicas to the nodes that the catalog assigns. Queues and session shards use it.
//
//	queues, sessions --Propose--> ClusterLog --+--> replog.Group, if this node leads
//	                                           +--> Peers ==link==> leader's ClusterLog
//
// The Controller owns the catalog's log, and through it the cluster-wide state: the list of nodes,
// their liveness (nodeepochs.go), shared documents, and operator commands (operatorcommands.go). A
// standalone node also has a Controller, but no Peers.
//
// # Locks
//
//	ClusterLog.replicaMu > ClusterLog.mu > Peers.mu
//
// # Rejected
//
//   - Sending log queries over gRPC, like other requests between nodes. A response that arrives on
//     the link proves that the link has stayed up. A queue partition needs this proof after a
//     process pause; see ClusterLog.ConfirmLeader.
//   - Separate goroutines to reconcile nodes, sessions and queues. Nodes must be known before logs
//     are opened, and session and queue logs start together so that the disk is read only once.
package replicas
