package historyservice

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

const (
	// eraseDelay is the time from a deletion to the start of the erasure. The delay lets one
	// erasure handle several deletions, and gives the recorders time to store their buffered
	// messages.
	eraseDelay = 2 * time.Second
	// obsoleteAfter is the time after a deletion during which deleted messages can still arrive in
	// the log.
	obsoleteAfter = 70 * time.Second
	// retryInterval is the delay before an unfinished erasure or purge is repeated.
	retryInterval = 10 * time.Second
)

// Eraser removes deleted messages from this node's disk and from its backups. If the history is
// disabled, it deletes all messages. Its methods are safe for concurrent use.
type Eraser struct {
	o       Options // a standby sets only Log, Dir and Logger
	catalog CatalogCopy
	stop    context.CancelFunc
	running sync.WaitGroup

	// These fields are owned by the goroutine that executes the run method.
	marks   string       // text of the deletion marks that erasure applies
	erasure *wal.Erasure // nil if there is nothing to erase
	settled time.Time    // when all messages that the marks cover have reached the log
	warned  bool         // a delay of the current erasure has been logged
}

// StartEraser returns an Eraser, which runs until Stop. It is needed even if the history is
// disabled.
func StartEraser(o Options) *Eraser {
	ctx, stop := context.WithCancel(context.Background())
	e := &Eraser{o: o, catalog: o.Replicas, stop: stop}
	if o.Member.Mesh() == nil {
		e.purgeIfDisabled(ctx) // at once, so that even a short run without history deletes it
	}
	e.running.Go(func() { e.run(ctx) })
	return e
}

// CatalogCopy is a node's or a standby's copy of the catalog; see replicas.Controller.
type CatalogCopy interface {
	Table() *catalog.Table
	Changed() <-chan struct{}
}

// StartStandbyEraser is like StartEraser, for a standby.
func StartStandbyEraser(c CatalogCopy, log *wal.Log, dir *datadir.Dir, logger *slog.Logger) *Eraser {
	ctx, stop := context.WithCancel(context.Background())
	e := &Eraser{o: Options{Log: log, Dir: dir, Logger: logger}, catalog: c, stop: stop}
	e.running.Go(func() { e.run(ctx) })
	return e
}

// findMarks returns the document with the deletion marks, and the history, which may be nil.
func (e *Eraser) findMarks() (catalog.ConfigDocument, *catalog.QueueRecord) {
	table := e.catalog.Table()
	return table.Documents[catalog.HistoryDeletions], table.FindQueue(catalog.History)
}

// Stop stops the Eraser and waits for its goroutine to exit. It is a no-op on a nil receiver.
func (e *Eraser) Stop() {
	if e != nil {
		e.stop()
		e.running.Wait()
	}
}

// RedactBackup removes the deleted messages from a backup, whether or not they are still on disk.
// If the history is disabled on this node, it removes all messages.
func (e *Eraser) RedactBackup(image *wal.BackupImage) error {
	d, q := e.findMarks()
	marks, err := decodeDeletionMarks(d)
	if e.o.Config != nil && !e.o.Config.Enabled {
		marks = []history.DeletionMark{{All: true, Until: math.MaxInt64}}
	}
	if q != nil && len(marks) > 0 {
		image.Redact(q.Groups[0], newRedactor(marks))
	}
	return err
}

// newRedactor returns a function that takes a log entry and erases the messages covered by the
// given deletion marks.
func newRedactor(marks []history.DeletionMark) wal.Redactor {
	return replog.RedactCommands(func(command []byte) bool {
		return partition.RedactPayloads(command, func(block []byte) []byte { return history.RedactBlock(block, marks) })
	})
}

// run watches the deletion marks in the catalog until ctx is done. It sleeps while there is nothing
// to erase.
func (e *Eraser) run(ctx context.Context) {
	var erase, purge <-chan time.Time
	for changed := e.catalog.Changed(); ; {
		if e.updateMarks() {
			erase = time.After(eraseDelay)
		}
		if purge == nil && e.o.Queues != nil && !e.purgeIfDisabled(ctx) {
			purge = time.After(retryInterval)
		}
		select {
		case <-changed:
		case <-purge:
			purge = nil
		case <-erase:
			erase = nil
			if !e.erase(ctx) {
				erase = time.After(max(retryInterval, min(time.Until(e.settled), 3*retryInterval)))
			}
		case <-ctx.Done():
			return
		}
	}
}

// updateMarks checks whether the deletion marks in the catalog have changed, and if so passes them
// to the log. It returns true if they have changed and this node has not yet erased the messages
// that they cover.
func (e *Eraser) updateMarks() bool {
	d, q := e.findMarks()
	if d.Text == e.marks || q == nil {
		return false
	}
	e.marks = d.Text
	marks, err := decodeDeletionMarks(d)
	if err != nil {
		e.o.Logger.Error("failed to read the list of deleted history messages", "error", err)
		return false
	}
	e.erasure = e.o.Log.NewErasure(q.Groups[0], newRedactor(marks))
	e.settled, e.warned = time.Now().Add(obsoleteAfter), false
	erased, _ := e.o.Dir.Read(datadir.ErasedFile) // without the file, the erasure is repeated
	return erased != e.checksum()
}

// checksum returns the contents of datadir.ErasedFile for the current marks.
func (e *Eraser) checksum() string { return fmt.Sprintf("%x\n", sha256.Sum256([]byte(e.marks))) }

// erase erases the deleted messages that are currently in the log. It reports whether the erasure
// is finished, meaning that it succeeded and no more deleted messages can reach the log.
func (e *Eraser) erase(ctx context.Context) bool {
	final := !time.Now().Before(e.settled)
	done, err := e.erasure.Run(ctx)
	if done && final {
		err = e.o.Dir.Write(datadir.ErasedFile, e.checksum())
		if err == nil {
			e.o.Logger.Info("deleted history messages were erased from disk")
			return true
		}
	}
	if final && !e.warned && ctx.Err() == nil {
		e.warned = true
		e.o.Logger.Warn("failed to erase deleted history messages from disk, retrying; check for a running backup, low disk space or damaged data", "error", err)
	}
	return false
}

// purgeIfDisabled deletes all messages if the history is disabled, in the catalog and on this node.
// It returns false if it must be called again later.
func (e *Eraser) purgeIfDisabled(ctx context.Context) bool {
	q := e.o.Queues.History()
	if r := e.o.Replicas.Table().FindQueue(catalog.History); e.o.Config.Enabled || q == nil || r.Declaration != nil {
		return true
	}
	// Nothing remains to do if the log was never written, or if it is empty and a deletion mark
	// covers all of it. An empty log alone is not enough, because blocks that retention has dropped
	// can still be on disk. The error from decoding the marks is ignored here, because updateMarks
	// reports it.
	local := q.Partitions()[0].LocalStatus()
	marks, _ := decodeDeletionMarks(e.o.Replicas.Document(catalog.HistoryDeletions))
	if local.End == 0 || local.Messages == 0 && slices.ContainsFunc(marks, func(m history.DeletionMark) bool { return m.End >= local.End }) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, retryInterval)
	defer cancel()
	mark := history.DeletionMark{Filter: "#", All: true, End: local.End, Until: e.o.Queues.Clock().Now() + 1}
	err := addDeletionMark(ctx, e.o.Replicas, mark, func(history.DeletionMark) bool { return true })
	if err == nil {
		err = q.Partitions()[0].DropBefore(ctx, math.MaxUint64)
	}
	if err == nil {
		e.o.Logger.Info("message history is disabled, so its messages were deleted")
	} else if !errors.Is(err, context.Canceled) {
		e.o.Logger.Warn("failed to delete the disabled message history, retrying", "error", err)
	}
	return false // check again, in case the local replica was behind
}
