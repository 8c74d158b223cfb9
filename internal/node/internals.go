package node

import (
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

// Internals holds the components of a running node.
type Internals struct {
	admin.NodeComponents
	Store  *storage.Storage
	Access defaultAccess
}

// Internals lets the tests of each component reach it in a whole node.
func (n *Node) Internals() Internals { return Internals{n.parts, n.store, n.access} }
