package broker

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// FlappingLimit defines when a client reconnects too often.
type FlappingLimit struct {
	Connects int // accepted connections of one client ID that count as flapping; 0 disables this
	Window   time.Duration
	// Report is called once per window for a client that reaches the limit. It runs on an event
	// loop and must not block.
	Report func(clientID string)

	// ByUser and ByAddress select what identifies a client that changes its ID. After Connects
	// short connections with different IDs, the broker refuses that client's new sessions for the
	// duration Ban. If both are false, only client IDs are counted.
	ByUser, ByAddress bool
	Ban               time.Duration
}

// SetFlappingLimit replaces the limit, and ends the refusals by user and address. It is safe for
// concurrent use.
func (b *Broker) SetFlappingLimit(l FlappingLimit) {
	d := &b.flapping
	d.mu.Lock()
	defer d.mu.Unlock()
	d.limit.Store(&l)
	d.refusedUntil = map[flappingSource]int64{}
}

const (
	// maxFlappingClients is the maximum number of client IDs that are counted in one window, and of
	// sources that are refused at one time.
	maxFlappingClients = 200_000
	// shortConnection is the lifetime, in milliseconds, below which a connection counts against its
	// source. A fleet that connects all at once and stays connected is therefore not flapping.
	shortConnection = 5000
)

// flappingSource identifies a client regardless of its ID. The zero value identifies no client.
type flappingSource struct {
	tenant  tenant.ID
	user    string
	address netip.Addr
}

// recentConnects describes the connections of one client ID in the current window.
type recentConnects struct {
	count  int
	last   int64 // node time of the last connection
	source flappingSource
}

// flappingDetector counts the connections of each client ID and source in fixed windows.
type flappingDetector struct {
	limit atomic.Pointer[FlappingLimit]

	mu           sync.Mutex
	connects     map[string]recentConnects // guarded by mu, like the fields below
	short        map[flappingSource]int    // short connections, at most one for each client ID
	began        int64                     // node time at which the window began
	refusedUntil map[flappingSource]int64
}

// activeLimit returns the limit, or nil if flapping detection is disabled.
func (d *flappingDetector) activeLimit() *FlappingLimit {
	if l := d.limit.Load(); l != nil && l.Connects > 0 {
		return l
	}
	return nil
}

func (l *FlappingLimit) sourceOf(c *Connection, id, user string) (s flappingSource) {
	if l.ByUser {
		s.user = user
	}
	if l.ByAddress {
		s.address = fairshare.Origin(c.conn.RemoteAddr())
	}
	if s != (flappingSource{}) {
		s.tenant, _ = tenant.Split(id)
	}
	return s
}

// countConnect counts a connection that was just attached to its client.
func (d *flappingDetector) countConnect(w *Worker, c *Connection) {
	l := d.activeLimit()
	if l == nil || w.b.isOwnClient(c.client.id()) {
		return
	}
	c.client.mu.Lock()
	id, source, now := c.client.id(), l.sourceOf(c, c.client.id(), c.client.user()), w.turn.Now()
	c.client.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.connects == nil || now-d.began > l.Window.Milliseconds() || len(d.connects) == maxFlappingClients {
		d.connects, d.short, d.began = map[string]recentConnects{}, map[flappingSource]int{}, now
		for s, until := range d.refusedUntil {
			if until <= now {
				delete(d.refusedUntil, s)
			}
		}
	}
	count := d.connects[id].count + 1
	if d.connects[id] = (recentConnects{count, now, source}); count == l.Connects {
		l.Report(id)
	}
}

// countDisconnect counts a connection that the client ended soon after it connected. It counts each
// client ID once, so that a client with a fixed ID does not lock out others with the same source.
func (d *flappingDetector) countDisconnect(w *Worker, id string, cause session.DisconnectCause) {
	l := d.activeLimit()
	if l == nil || cause != session.Lost && cause != session.ClientDisconnected && cause != session.ProtocolViolation && cause != session.OverLimit {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	r, now := d.connects[id], w.turn.Now()
	if r.count != 1 || now-r.last >= shortConnection || r.source == (flappingSource{}) {
		return
	}
	if d.short[r.source]++; d.short[r.source] >= l.Connects && d.refusedUntil[r.source] <= now && len(d.refusedUntil) < maxFlappingClients {
		d.refusedUntil[r.source], d.short[r.source] = now+l.Ban.Milliseconds(), 0
		w.b.o.Log.Warn("refusing new sessions of a flapping user or address", "user", r.source.user, "address", r.source.address, "for", l.Ban, "setting", "limits.flapping_by")
	}
}

var errFlapping = &mqtt.Error{Code: mqtt.Banned, Reason: "too many short connections (limits.flapping_connects); try again later"}

// isRefused reports whether new client IDs from a source are refused at the given time.
func (d *flappingDetector) isRefused(source flappingSource, now int64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now < d.refusedUntil[source]
}
