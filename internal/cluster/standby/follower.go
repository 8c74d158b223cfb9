package standby

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// SavedState is what a standby saves about itself.
type SavedState struct {
	Cluster string `json:"cluster,omitempty"` // the ID of the cluster; empty until it has joined
	// RecoveryPoint is the time before which the standby has everything that the cluster has
	// acknowledged. It is zero until the first copy is complete.
	RecoveryPoint time.Time `json:"recovery_point,omitzero"`
	IsPromoting   bool      `json:"is_promoting,omitempty"` // a promotion has begun
}

// FollowerOptions configure a Follower.
type FollowerOptions struct {
	Self     catalog.Standby
	Contacts []string // addresses of nodes, in addition to those in the catalog
	Client   mesh.RPCClient
	Mirror   *replog.Mirror
	Catalog  replicas.MirroredCatalog // the Mirror's machine for the catalog
	WAL      *wal.Log
	Clock    *clock.Clock
	Log      *slog.Logger
	Saved    SavedState
	Save     func(SavedState) error
	// IsDiskLow reports whether the disk has no room for entries that wait to be applied.
	IsDiskLow func() bool
	// Fail is called if the standby cannot go on, because of its data or its version.
	Fail func(error)
}

// Follower keeps a standby's Mirror up to date. It is safe for concurrent use.
type Follower struct {
	o FollowerOptions

	mu       sync.Mutex // lock it before the Mirror
	saved    SavedState
	progress *copyProgress
	point    time.Time       // the recovery point
	linked   map[uint64]bool // the nodes that have a connection
	problem  error           // why the last connection has failed
	// retainedFrom is the node whose retained messages are copied. retainedAt is when that has last
	// had all of them.
	retainedFrom uint64
	retainedAt   time.Time
}

const (
	// followerTimeout is how long a standby waits for a node that does not respond.
	followerTimeout = 15 * time.Second
	redialDelay     = 500 * time.Millisecond
	// finalRedialDelay applies instead to a refusal that needs an operator.
	finalRedialDelay = 10 * time.Second
)

// NewFollower returns a Follower that starts with Run.
func NewFollower(o FollowerOptions) (*Follower, error) {
	f := &Follower{o: o, saved: o.Saved, linked: map[uint64]bool{}, retainedAt: time.Now()}
	if saved := o.Saved.RecoveryPoint; !saved.IsZero() {
		f.point = time.Now().Add(-max(0, f.date().Sub(saved)))
	}
	f.progress = newProgress(f.point, o.Catalog.Table())
	for id, p := range o.Mirror.ListPositions() {
		f.retainedFrom = max(f.retainedFrom, p.Source)
		if f.progress.groups[id] == nil { // the last process has stopped before deleting it
			if err := o.Mirror.Remove(id); err != nil {
				return nil, err
			}
		}
	}
	return f, nil
}

func (f *Follower) date() time.Time { return f.o.Clock.Date(f.o.Clock.Now()) }

// Run follows the cluster until ctx is done.
func (f *Follower) Run(ctx context.Context) {
	var running sync.WaitGroup
	stops := map[string]context.CancelFunc{}
	for again := true; again; again = clock.Sleep(ctx, redialDelay) {
		addresses := slices.Clone(f.o.Contacts)
		for _, n := range f.o.Catalog.Table().Nodes {
			addresses = append(addresses, n.Address)
		}
		for _, address := range addresses {
			if stops[address] == nil {
				ctx, stop := context.WithCancel(ctx)
				stops[address] = stop
				running.Go(func() { f.keepFollowing(ctx, address) })
			}
		}
		for address, stop := range stops {
			if !slices.Contains(addresses, address) {
				stop()
				delete(stops, address)
			}
		}
	}
	running.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.savePoint(0)
}

// refusalError is an error that the cluster has sent.
type refusalError welcome

func (r refusalError) Error() string { return r.Refusal }

// errLinked means that another address leads to the same node.
var errLinked = errors.New("the node has a connection already")

// keepFollowing follows the node at an address until ctx is done.
func (f *Follower) keepFollowing(ctx context.Context, address string) {
	logged := ""
	for {
		err, delay := f.follow(ctx, address, func() { logged = "" }), redialDelay
		r, isRefused := errors.AsType[refusalError](err)
		if r.IsFinal || errors.Is(err, errLinked) {
			delay = finalRedialDelay
		}
		if ctx.Err() == nil && !errors.Is(err, errLinked) {
			f.noteProblem(fmt.Errorf("%s: %w", address, err), isRefused)
			if err.Error() != logged {
				f.o.Log.Warn("failed to follow a node of the cluster, retrying", "address", address, "error", err)
			}
			logged = err.Error()
		}
		if !clock.Sleep(ctx, delay) {
			return
		}
	}
}

// noteProblem records the failure of a connection. Only a refusal replaces a refusal.
func (f *Follower) noteProblem(err error, isRefusal bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, wasRefused := errors.AsType[refusalError](f.problem); isRefusal || !wasRefused {
		f.problem = err
	}
}

// follow runs one connection, and returns why it has ended.
func (f *Follower) follow(ctx context.Context, address string, onLinked func()) error {
	cluster := f.Status().Cluster
	conn, err := f.o.Client.DialAsStandby(ctx, address, cluster)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	c := newChannel(conn, followerTimeout)
	var answer welcome
	if err := c.send(&greeting{Standby: f.o.Self, HasJoined: cluster != ""}); err != nil {
		return err
	} else if err := c.decoder.Decode(&answer); err != nil {
		return err
	} else if answer.Refusal != "" {
		return refusalError(answer)
	} else if err := f.link(conn); err != nil {
		return err
	}
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.linked, conn.Node)
	}()
	onLinked()
	f.o.Log.Info("following a node of the cluster", "node", conn.Node, "address", address)
	return (&fetcher{Follower: f, channel: c, node: conn.Node}).run(ctx)
}

// link records a connection that the cluster has admitted. The first one decides the cluster.
func (f *Follower) link(conn *mesh.StandbyConn) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.saved.Cluster == "" {
		if err := f.o.Save(SavedState{Cluster: conn.Cluster}); err != nil {
			return err
		}
		f.saved.Cluster = conn.Cluster
	}
	switch {
	case conn.Cluster != f.saved.Cluster:
		return errors.New("the node belongs to another cluster")
	case f.linked[conn.Node]:
		return errLinked
	}
	f.linked[conn.Node], f.problem = true, nil
	return nil
}

// FollowerStatus describes a standby as it sees itself.
type FollowerStatus struct {
	SavedState
	Lag     time.Duration // the age of the recovery point; 0 if there is none
	Problem error         // why no node has a connection; nil if one has
}

// Status returns the standby's state. Its recovery point may be newer than the saved one.
func (f *Follower) Status() FollowerStatus {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := FollowerStatus{SavedState: f.saved, Lag: f.measureLag()}
	if s.Lag > 0 {
		s.RecoveryPoint = f.date().Add(-s.Lag)
	}
	if len(f.linked) == 0 {
		s.Problem = f.problem
	}
	return s
}

// measureLag returns FollowerStatus.Lag. The caller must hold mu.
func (f *Follower) measureLag() time.Duration {
	if f.point.IsZero() {
		return 0
	}
	return max(1, time.Since(f.point))
}

// savePoint saves the recovery point, unless it is within minAdvance of the saved one. The caller
// must hold mu.
func (f *Follower) savePoint(minAdvance time.Duration) {
	next := f.saved
	next.RecoveryPoint = f.date().Add(-f.measureLag())
	if f.point.IsZero() || next.RecoveryPoint.Sub(f.saved.RecoveryPoint).Abs() < minAdvance {
		return
	}
	if f.o.Save(next) == nil { // otherwise the older point stays, which is still true
		f.saved = next
	}
}
