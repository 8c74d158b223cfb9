// Package membership manages a node's membership in a cluster: bootstrapping or joining a cluster,
// the links and RPCs to peers, and readiness after a start. A node without cluster.address forms a
// single-node cluster.
//
// The catalog is the authoritative list of nodes. The information needed before the catalog is
// readable is stored in the data directory: the node's identity, the last known list of nodes, and
// the last known log position of each peer.
package membership
