package membership

import (
	"encoding/json"
	"errors"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wal"
)

// What is to be done about a folder that is an old copy: see cluster.RollbackDetector.
const (
	outdated = "node.data_dir is an old copy of this node's data: others have seen it go further, and it would undo what it has promised them since. "
	// The others go on.
	startEmpty = outdated + "Start it with an empty folder: with the name and the address of before it takes its place again, else by millrace cluster replace OLD NEW"
	// As when all were put back, each to another moment.
	keepNewest = outdated + "Without it there is no majority. If that stays so, delete nothing: the node that does not say this has the newest copy. " +
		"Stop all, begin anew with that one (millrace cluster recover --data ITS-FOLDER), and only then start the others with empty folders"
)

// savedLogEnds keeps in the data folder how far the log of each node had come, for
// cluster.RollbackDetector.
type savedLogEnds struct {
	*cluster.RollbackDetector
	dir *datadir.Dir
	log *slog.Logger
}

func openSavedLogEnds(o *Options, dir *datadir.Dir, w *wal.Log) (*savedLogEnds, error) {
	p := &savedLogEnds{RollbackDetector: cluster.NewRollbackDetector(logEndOf(w.End())), dir: dir, log: o.Log}
	p.Reached, p.Save = func() cluster.LogEnd { return logEndOf(w.Reached()) }, p.save
	p.Outdated = func(without bool) {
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

// save has the next start know what is known now. On a full disk what was noted before stays, which
// is true too.
func (p *savedLogEnds) save() {
	b, err := json.Marshal(p.RollbackDetector)
	if err == nil {
		err = p.dir.Write(datadir.PeersFile, string(b)+"\n")
	}
	if err != nil && !errors.Is(err, vfs.ErrNoSpace) {
		p.log.Warn("how far other nodes had come is not noted for the next start", "file", datadir.PeersFile, "error", err)
	}
}

func logEndOf(p wal.Position) cluster.LogEnd {
	return cluster.LogEnd{Log: p.Log, Segment: p.Epoch, Offset: p.Offset}
}
