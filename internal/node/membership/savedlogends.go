package membership

import (
	"encoding/json"
	"errors"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Instructions for the operator when the data directory is an outdated copy. See
// mesh.RollbackDetector.
const (
	outdated = "node.data_dir is an old copy of this node's data: other nodes have seen this node with newer data. Starting from the old copy could lose acknowledged writes. "
	// startEmpty applies when the other nodes have a quorum without this node.
	startEmpty = outdated + "Start the node with an empty data directory. If the node's name and address are unchanged, the node automatically takes its former place in the cluster. If either has changed, also run `millrace cluster replace OLD NEW`, where OLD is the former node and NEW is the restarted node"
	// keepNewest applies when there is no quorum, for example because all nodes were rolled back to
	// different points in time.
	keepNewest = outdated + "The cluster has no quorum without this node. If this error persists, do not delete any data yet, and follow these steps in order: " +
		"(1) Find the node that does not report this error. That node has the newest data. (2) Stop all nodes. " +
		"(3) Run `millrace cluster recover --data DIR` on the node with the newest data, and start that node. " +
		"(4) Only then, start the other nodes with empty data directories"
)

// savedLogEnds persists the last known log position of each peer in the data directory, for
// mesh.RollbackDetector.
type savedLogEnds struct {
	*mesh.RollbackDetector
	dir *datadir.Dir
	log *slog.Logger
}

func openSavedLogEnds(o *Options, dir *datadir.Dir, w *wal.Log) (*savedLogEnds, error) {
	p := &savedLogEnds{RollbackDetector: mesh.NewRollbackDetector(logEndOf(w.End())), dir: dir, log: o.Log}
	p.SyncedEnd, p.Save = func() mesh.LogEnd { return logEndOf(w.Reached()) }, p.save
	p.OnOutdated = func(without bool) {
		// A peer knows that the dropped record was synced, so no crash interrupted its write.
		if without && w.DroppedRecord() {
			o.OnDamage(&wal.CorruptError{What: "the last write is invalid, although this node has confirmed it to its peers"})
			return
		}
		why := keepNewest
		if without {
			why = startEmpty
		}
		o.Halt(why)
	}
	if err := dir.ReadJSON(datadir.PeersFile, p.RollbackDetector); err != nil {
		return nil, err
	}
	return p, nil
}

// save writes the log positions for the next start. A full disk is ignored, because the previously
// saved positions are still valid lower bounds.
func (e *savedLogEnds) save() {
	b, err := json.Marshal(e.RollbackDetector)
	if err == nil {
		err = e.dir.Write(datadir.PeersFile, string(b)+"\n")
	}
	if err != nil && !errors.Is(err, vfs.ErrNoSpace) {
		e.log.Warn("failed to save the log positions of peers", "file", datadir.PeersFile, "error", err)
	}
}

func logEndOf(p wal.Position) mesh.LogEnd {
	return mesh.LogEnd{Log: p.Log, Segment: p.Epoch, Offset: p.Offset}
}
