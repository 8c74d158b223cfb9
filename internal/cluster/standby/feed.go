package standby

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

const (
	// readIndexTimeout limits the time for which a group without a quorum delays the others.
	readIndexTimeout = time.Second
	// catchUpRate is the number of bytes per second that a node sends beyond twice its own writes.
	catchUpRate = 16 << 20
	// maxCredit limits the time for which unused bytes of catchUpRate accumulate.
	maxCredit = time.Second
	// After each full frame, a node pauses for pauseFactor times as long as it took to read that.
	pauseFactor, maxPause = 8, 100 * time.Millisecond
)

// feed answers the requests on one connection.
type feed struct {
	*SupplierOptions
	*channel
	reader    wal.Reader
	budget    int64 // the bytes that this round may still send
	lastRound time.Time
	written   int64 // by the WAL, as of lastRound
	first     int   // the position after the one at which a round has last used up its budget
}

// ledGroup is a group that this node leads, and the end of its acknowledged entries.
type ledGroup struct {
	replog.MirrorPosition
	replica *replog.Group
	applied uint64
	err     error
}

// answer runs one round. A group that cannot be read is left out of it.
func (f *feed) answer(q *request) error {
	f.renewBudget()
	s := &summary{HasRetained: f.HasRetained()}
	groups := f.confirmLeaderships(q, s.HasRetained)
	// The groups take turns at being first, so that a long one starves no other.
	first := f.first
	for n := range groups {
		i := (first + n) % len(groups)
		hadBudget := f.budget > 0
		if err := f.sendGroup(&groups[i], q, s); err != nil {
			return err
		}
		if hadBudget && f.budget <= 0 {
			f.first = i + 1
		}
	}
	s.Now = f.Clock.Now()
	return f.send(&frame{Summary: s})
}

func (f *feed) renewBudget() {
	written := f.WAL.Stats().Written
	f.budget = int64(catchUpRate * min(time.Since(f.lastRound), maxCredit).Seconds())
	if !f.lastRound.IsZero() {
		f.budget += 2 * (written - f.written)
	}
	f.lastRound, f.written = time.Now(), written
}

// confirmLeaderships returns the requested groups that this node has led after the request arrived.
func (f *feed) confirmLeaderships(q *request, hasRetained bool) (groups []ledGroup) {
	for _, p := range q.Positions {
		if g := f.Host.Group(p.Group); g != nil && g.Leadership().Mine && (hasRetained || !isRetained(p.Group)) {
			groups = append(groups, ledGroup{MirrorPosition: p, replica: g})
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), readIndexTimeout)
	defer cancel()
	var reads sync.WaitGroup
	for i := range groups {
		g := &groups[i]
		reads.Go(func() { g.applied, g.err = g.replica.ReadIndex(ctx) })
	}
	reads.Wait()
	return slices.DeleteFunc(groups, func(g ledGroup) bool { return g.err != nil })
}

// sendGroup sends what the standby lacks of a group, as far as the budget allows. It returns only
// errors that end the connection.
func (f *feed) sendGroup(g *ledGroup, q *request, s *summary) error {
	continues, err := g.replica.Continues(g.MirrorPosition, g.applied)
	if err != nil {
		return nil // the entry is not on this node's disk yet
	}
	isCatalog := g.Group == catalog.Group // it goes first, because it may revoke a user
	if !continues || isRetained(g.Group) && g.Source != f.Node {
		if g.Last > 0 && !slices.Contains(q.MayReset, g.Group) {
			s.Discontinued = append(s.Discontinued, g.Group)
			return nil
		}
		if f.budget <= 0 && !isCatalog {
			return nil
		}
		if isSent, err := f.sendSnapshot(g); !isSent {
			return err
		}
	}
	for g.Last < g.applied {
		if (f.budget <= 0 || q.IsFull) && !isCatalog {
			return nil
		}
		began := time.Now()
		entries, err := f.WAL.Read(&f.reader, g.Group, g.Last+1, g.applied+1, frameBytes)
		if err != nil {
			return nil // the entries were discarded or are damaged, and the next round decides
		}
		size := 0
		for i := range entries {
			size += len(entries[i].Data)
		}
		if err := f.sendPaced(&frame{Group: g.Group, Entries: entries}, size, began); err != nil {
			return err
		}
		g.Last = entries[len(entries)-1].Index
	}
	s.Complete = append(s.Complete, g.Group)
	return nil
}

// sendPaced sends a frame with size bytes of data, which the caller has begun to read at began.
func (f *feed) sendPaced(next *frame, size int, began time.Time) error {
	took := time.Since(began)
	f.budget -= int64(size)
	err := f.encoder.Encode(next)
	if size >= frameBytes/2 {
		time.Sleep(min(pauseFactor*took, maxPause))
	}
	return err
}

// sendSnapshot starts a group anew on the standby, and moves g.Last to the snapshot's base.
func (f *feed) sendSnapshot(g *ledGroup) (isSent bool, err error) {
	began := time.Now()
	snapshot, err := g.replica.ReadMirrorSnapshot()
	if err != nil {
		return false, nil // the group was deleted, or is being repaired
	}
	state, err := f.Host.Export(g.Group)
	if err != nil {
		return false, nil
	} else if state != nil {
		defer state.Close()
	}
	if err := f.sendPaced(&frame{Group: g.Group, Snapshot: snapshot}, len(snapshot.Data), began); err != nil {
		return false, err
	}
	// A snapshot can be newer than the read index, and is of no use without the entries before it.
	g.Last, g.applied = snapshot.Base.Index, max(g.applied, snapshot.Applied)
	if state != nil {
		err = f.sendState(g.Group, state)
	}
	return err == nil, err
}

func (f *feed) sendState(group uint64, state io.Reader) error {
	part := make([]byte, frameBytes/2)
	for {
		began := time.Now()
		n, err := io.ReadFull(state, part)
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		if err := f.sendPaced(&frame{Group: group, State: part[:n]}, n, began); err != nil || n == 0 {
			return err
		}
	}
}
