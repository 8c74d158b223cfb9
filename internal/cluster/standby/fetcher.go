package standby

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

const (
	// A round starts roundInterval after the previous one, and later by intervalPerGroup for each
	// group. Each group costs its leader one exchange with its followers per round.
	roundInterval, intervalPerGroup = 250 * time.Millisecond, 250 * time.Microsecond
	// retainedPatience is how long the node with the retained messages may fail to offer them.
	// Those of another node must be copied in full.
	retainedPatience = 10 * time.Second
	// saveInterval is the step in which the recovery point is saved.
	saveInterval = 500 * time.Millisecond
)

// fetcher runs the rounds of one connection.
type fetcher struct {
	*Follower
	*channel
	node     uint64
	hasClock bool // the node's time was adopted
}

func (f *fetcher) run(ctx context.Context) error {
	for {
		q := f.makeRequest()
		sent, sentAt := time.Now(), f.o.Clock.Now()
		if err := f.send(q); err != nil {
			return err
		}
		s, err := f.receiveFrames()
		if err != nil {
			return err
		}
		if !f.hasClock { // the times of messages must continue after a promotion
			f.o.Clock.Adopt(s.Now, sentAt)
			f.hasClock = true
		}
		if err := f.finishRound(s, sent); err != nil {
			f.o.Fail(err)
			return err
		}
		if !clock.Sleep(ctx, roundInterval+time.Duration(len(q.Positions))*intervalPerGroup-time.Since(sent)) {
			return context.Cause(ctx)
		}
	}
}

func (f *fetcher) makeRequest() *request {
	f.mu.Lock()
	defer f.mu.Unlock()
	positions := f.o.Mirror.ListPositions()
	q := &request{MayReset: f.progress.listResettable(), IsFull: f.o.WAL.Full(), Lag: f.measureLag()}
	for _, id := range slices.Sorted(maps.Keys(f.progress.groups)) {
		if p := positions[id]; !isRetained(id) || f.node == f.retainedFrom {
			p.Group = id
			q.Positions = append(q.Positions, p)
		}
	}
	return q
}

// receiveFrames stores the frames of a round, and returns its summary.
func (f *fetcher) receiveFrames() (*summary, error) {
	for {
		var next frame
		err := f.decoder.Decode(&next)
		var source uint64
		if isRetained(next.Group) {
			source = f.node
		}
		switch {
		case err != nil:
		case next.Summary != nil:
			return next.Summary, nil
		case !f.wants(next.Group):
			err = errUnwanted
		case next.Snapshot != nil:
			err = f.reset(&next, source)
		case len(next.Entries) > 0:
			err = f.o.Mirror.Append(next.Group, source, next.Entries, next.Group == catalog.Group)
		}
		if errors.Is(err, feature.ErrUnsupported) {
			f.o.Fail(err)
		}
		if isDeleted := errors.Is(err, errUnwanted) && next.Group >= catalog.FirstGroup; err != nil && !isDeleted {
			return nil, err
		}
	}
}

var errUnwanted = errors.New("the Raft group was deleted, or now comes from another node")

func (f *fetcher) wants(group uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.progress.groups[group] != nil && (!isRetained(group) || f.node == f.retainedFrom)
}

func (f *fetcher) reset(next *frame, source uint64) error {
	// The marks of the old log must not apply to the new one, which is not synced yet.
	return f.o.Mirror.Reset(next.Group, source, next.Snapshot, &stateReader{channel: f.channel}, func(install func() error) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.progress.groups[next.Group] == nil {
			return errUnwanted
		}
		f.progress.noteReset(next.Group)
		return install()
	})
}

// finishRound syncs what has arrived, advances the recovery point, and applies what that allows.
func (f *fetcher) finishRound(s *summary, sent time.Time) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	positions, at := f.o.Mirror.ListPositions(), time.Now()
	if err := f.o.WAL.Sync(); err != nil {
		return err
	}
	if err := f.o.Mirror.Apply(map[uint64]uint64{catalog.Group: positions[catalog.Group].Last}); err != nil {
		return err
	}
	for _, id := range f.progress.follow(f.o.Catalog.Table()) {
		if err := f.o.Mirror.Remove(id); err != nil {
			return err
		}
	}
	f.progress.noteSynced(positions, at)
	f.progress.noteRound(s, sent)
	if s.HasRetained && (f.retainedFrom == 0 || f.retainedFrom == f.node || time.Since(f.retainedAt) > retainedPatience) {
		f.retainedFrom, f.retainedAt = f.node, time.Now()
	}
	if point := f.progress.findPoint(); point.After(f.point) {
		if f.point.IsZero() {
			f.o.Log.Info("the standby has a complete copy of the cluster")
		}
		f.point = point
		f.savePoint(saveInterval)
	}
	before := f.point
	if f.o.IsDiskLow() { // only applied entries free space
		before = at
	}
	return f.o.Mirror.Apply(f.progress.takeMarks(before))
}

// stateReader reads the parts of a session shard that follow its snapshot.
type stateReader struct {
	*channel
	rest     []byte
	hasEnded bool
}

// Read implements io.Reader.
func (r *stateReader) Read(b []byte) (int, error) {
	if len(r.rest) == 0 && !r.hasEnded {
		var next frame
		if err := r.decoder.Decode(&next); err != nil {
			return 0, errors.Join(io.ErrUnexpectedEOF, err)
		}
		r.rest, r.hasEnded = next.State, len(next.State) == 0
	}
	if r.hasEnded {
		return 0, io.EOF
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
