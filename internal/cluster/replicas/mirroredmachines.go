package replicas

import (
	"math"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// MirroredCatalog is the catalog's state machine on a standby. Table and Changed are safe for
// concurrent use.
type MirroredCatalog struct{ *catalogLog }

// NewMirroredCatalog returns an empty catalog.
func NewMirroredCatalog() MirroredCatalog { return MirroredCatalog{newCatalogLog()} }

// Table is like Controller.Table.
func (c MirroredCatalog) Table() *catalog.Table { return c.state() }

// Changed is like Controller.Changed.
func (c MirroredCatalog) Changed() <-chan struct{} { return c.watch() }

// ApplyKeeping implements replog.MirroredMachine.
func (c MirroredCatalog) ApplyKeeping(entries []replog.Entry) error { return c.Apply(entries) }

type mirroredPartition struct{ recoveredPartition }

// NewMirroredPartition returns a partition's state machine for a standby.
func NewMirroredPartition() replog.MirroredMachine {
	return mirroredPartition{recoveredPartition{partition.New()}}
}

// ApplyKeeping implements replog.MirroredMachine.
func (p mirroredPartition) ApplyKeeping(entries []replog.Entry) error {
	return applyEach(entries, p.m.ApplyKeeping)
}

// DropMessages implements replog.MirroredQueue.
func (p mirroredPartition) DropMessages() {
	p.m.Apply(p.m.Applied(), 0, partition.AppendPurge(nil, math.MaxUint64))
}
