package storage

import (
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// resetIfUnused turns a node that holds no data into a new one, so that it can join the nodes in
// cluster.join. That applies if it has only been standalone, as after installing a package, or if
// it is alone and one of those nodes belongs to another cluster. The stores must not be open.
func (s *Storage) resetIfUnused(o *Options, tables sessionstore.StoreOptions, hasForeignContact bool) error {
	var nodes []catalog.Node
	if len(o.Config.Cluster.Join) == 0 || !s.identity.IsMember() || s.Dir.ReadJSON(datadir.NodesFile, &nodes) != nil {
		return nil
	} else if len(nodes) > 0 && !hasForeignContact || s.holdsData(tables) {
		return nil
	}
	err := s.Dir.DeleteLog()
	if err == nil {
		err = sessionstore.DeleteStore(tables)
	}
	if err == nil {
		s.identity, err = s.Dir.ForgetCluster()
	}
	if err != nil {
		return fmt.Errorf("failed to reset the unused data directory: %w", err)
	}
	o.Log.Info("this node has run alone and holds no data, so it starts as a new node")
	return nil
}

var errHoldsData = errors.New("the node holds data")

// holdsData reports whether the node has anything that its own configuration would not create
// again. It returns true if it cannot tell.
func (s *Storage) holdsData(o sessionstore.StoreOptions) bool {
	tables, err := sessionstore.OpenStore(o)
	if err != nil {
		return true
	}
	defer tables.Close()
	if isEmpty, err := tables.IsEmpty(); err != nil || !isEmpty {
		return true
	}
	var historyGroups []uint64 // known after the catalog, which is checked first
	report, err := wal.Check(s.fs, filepath.Join(s.root, datadir.Log), wal.ExpectedEnd{}, func(id uint64, snapshot wal.Snapshot, after iter.Seq2[wal.Entry, error]) error {
		table, messages := catalog.Empty(), partition.New()
		m := checkingMachine{messages.Restore, func(index uint64, n int, data []byte) error {
			messages.Apply(index, n, data)
			return nil
		}}
		if id == catalog.Group {
			m.Restore = func(_ uint64, data []byte) (err error) { table, err = catalog.Restore(data); return err }
			m.Apply = func(_ uint64, _ int, data []byte) error { _, err := table.Apply(data); return err }
		} else if slices.Contains(historyGroups, id) {
			m.Apply = checkHistoryCommand
		} else if id < catalog.FirstGroup {
			m.Restore = func(uint64, []byte) error { return nil }
			m.Apply = func(index uint64, _ int, _ []byte) error {
				if index > tables.Machine(int(id-catalog.FirstShard)).Index() {
					return errHoldsData
				}
				return nil
			}
		}
		if err := replog.CheckSnapshot(snapshot.Index, snapshot.Data, m.Restore); err != nil {
			return err
		} else if err := replog.CheckEntries(after, m.Apply); err != nil {
			return err
		} else if messages.Messages() > 0 || hasOwnState(table) {
			return errHoldsData
		}
		if q := table.FindQueue(catalog.History); q != nil {
			historyGroups = q.Groups
		}
		return nil
	})
	return err != nil || len(report.Problems) > 0
}

// checkHistoryCommand returns errHoldsData if a command of the history stores a published message.
func checkHistoryCommand(_ uint64, _ int, command []byte) error {
	var block partition.Message
	for i := 0; partition.IsBatch(command) && partition.MessageAt(command, i, &block) == nil; i++ {
		if history.HasPublishedMessages(block.Payload) {
			return errHoldsData
		}
	}
	return nil
}

// hasOwnState reports whether a catalog has had other nodes, or has anything that the admin API or
// a client has created.
func hasOwnState(t *catalog.Table) bool {
	v := t.Configuration.Current()
	hasChangedSettings := v.Number > 1
	if v.IsStandalone { // each start with an edited file is a new version
		hasChangedSettings = len(v.Settings) > len(v.FileKeys)
	}
	hasHadOtherNodes := t.NextNode > 2
	hasOwnDocuments := len(t.Documents) > len(v.Files)
	hasUndeclaredQueues := slices.ContainsFunc(t.Queues, func(q *catalog.QueueRecord) bool { return q.Declaration == nil })
	return hasChangedSettings || hasHadOtherNodes || hasOwnDocuments || hasUndeclaredQueues
}
