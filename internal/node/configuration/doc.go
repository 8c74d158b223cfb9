// Package configuration decides which settings a node runs with. Node settings come from the node's
// own configuration. Cluster settings come from the catalog, also on a standalone node, and change
// only through Store.Commit. See docs/design/configuration.md.
package configuration
