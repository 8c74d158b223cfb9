package standby

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// SupplierOptions configure a Supplier.
type SupplierOptions struct {
	Node     uint64
	Host     *replog.Host
	WAL      *wal.Log
	Replicas *replicas.Controller
	Clock    *clock.Clock
	Log      *slog.Logger
	// HasRetained reports whether the node has all acknowledged retained messages on its disk.
	HasRetained func() bool
}

// Supplier serves the standbys on a cluster node. It only reads, so no client can wait for a
// standby. It is safe for concurrent use.
type Supplier struct {
	o SupplierOptions

	mu       sync.Mutex
	contacts map[string]*contact // by data directory
}

// contact is what a node has last heard from a standby.
type contact struct {
	at       time.Time // zero if it has not been in contact
	point    time.Time // its recovery point, or else since when this node has waited for one
	hasPoint bool
	isFull   bool
}

const (
	// sourceTimeout is how long a node waits for a standby that does not respond.
	sourceTimeout = time.Minute
	// silenceLimit is the time without a request after which a standby counts as down.
	silenceLimit = 10 * time.Second
	joinTimeout  = 5 * time.Second
)

// NewSupplier returns a Supplier.
func NewSupplier(o SupplierOptions) *Supplier {
	return &Supplier{o: o, contacts: map[string]*contact{}}
}

// Serve serves the authenticated connection of a standby until it fails.
func (s *Supplier) Serve(conn net.Conn) {
	c := newChannel(conn, sourceTimeout)
	var hello greeting
	if c.decoder.Decode(&hello) != nil {
		return
	}
	if answer := s.admit(&hello); c.send(&answer) != nil || answer.Refusal != "" {
		return
	}
	f := &feed{SupplierOptions: &s.o, channel: c}
	for s.o.Replicas.Table().FindStandby(hello.Standby.Folder) != nil {
		var q request
		err := c.decoder.Decode(&q)
		if err == nil {
			s.noteRequest(hello.Standby.Folder, &q)
			err = f.answer(&q)
		}
		if err != nil {
			s.o.Log.Debug("lost the connection to a standby", "standby", hello.Standby.Name, "error", err)
			return
		}
	}
}

// admit records a standby in the catalog, unless it is there already or was removed.
func (s *Supplier) admit(hello *greeting) welcome {
	con, who := s.o.Replicas, &hello.Standby
	if known := con.Table().FindStandby(who.Folder); known != nil && *known == *who {
		return welcome{}
	}
	ctx, cancel := context.WithTimeout(context.Background(), joinTimeout)
	defer cancel()
	if err := con.Sync(ctx); err != nil {
		return welcome{Refusal: err.Error()}
	}
	if hello.HasJoined && con.Table().FindStandby(who.Folder) == nil {
		return welcome{Refusal: "this standby was removed from the cluster; stop it, or start it with an empty data directory", IsFinal: true}
	}
	switch err := con.Table().CheckStandby(who); {
	case errors.Is(err, catalog.ErrStandbyName):
		return welcome{IsFinal: true, Refusal: fmt.Sprintf("the cluster has another standby named %s; change node.name, or run `millrace cluster remove %[1]s`", who.Name)}
	case err != nil:
		return welcome{Refusal: err.Error(), IsFinal: true}
	}
	if err := con.ChangeAndAwait(ctx, &catalog.Change{Standby: &catalog.SetStandby{Standby: *who}}); err != nil {
		return welcome{Refusal: err.Error()}
	}
	return welcome{}
}

func (s *Supplier) noteRequest(folder string, q *request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.findContact(folder)
	if c.at, c.isFull = time.Now(), q.IsFull; q.Lag > 0 {
		c.point, c.hasPoint = c.at.Add(-q.Lag), true
	}
}

// findContact returns the entry of a standby, and adds it if necessary. The caller must hold mu.
func (s *Supplier) findContact(folder string) *contact {
	if s.contacts[folder] == nil {
		s.contacts[folder] = &contact{point: time.Now()}
	}
	return s.contacts[folder]
}

// Report is a node's view of a standby.
type Report struct {
	catalog.Standby
	IsUp, IsFull bool
	// Lag is the age of the recovery point. Without HasPoint, it is the time for which this node
	// has known none.
	Lag      time.Duration
	HasPoint bool
}

// MaxLag is the age of a recovery point from which a standby counts as behind.
const MaxLag = 30 * time.Second

// ListStandbys describes each standby of the cluster. It accepts a nil receiver.
func (s *Supplier) ListStandbys() (list []Report) {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	listed := map[string]*contact{}
	for _, who := range s.o.Replicas.Table().Standbys {
		c := s.findContact(who.Folder)
		listed[who.Folder] = c
		list = append(list, Report{Standby: who, IsUp: time.Since(c.at) < silenceLimit, IsFull: c.isFull, Lag: time.Since(c.point), HasPoint: c.hasPoint})
	}
	s.contacts = listed
	return list
}
