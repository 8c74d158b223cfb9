// Package membership manages a node's place in a cluster: how a new folder founds or joins one, the
// links to the other nodes, calls to them, and when a node that has started is ready for the others
// to rely on. A node without cluster.address is the only member of its own.
//
// Which nodes there are is for the catalog to say. What a node has to know before it can read that
// is in its folder: its identity, the nodes as they were, and how far each had come.
package membership
