package ban

import (
	"log/slog"
	"maps"
	"net"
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

// FlappingDetector counts the connections of each client ID and source in fixed windows. The zero
// value is disabled. It is safe for concurrent use.
type FlappingDetector struct {
	limit atomic.Pointer[FlappingLimit]

	mu           sync.Mutex
	connects     map[string]recentConnects // guarded by mu, like the fields below
	short        map[flappingSource]int    // short connections, at most one for each client ID
	began        int64                     // node time at which the window began
	refusedUntil map[flappingSource]int64
}

// activeLimit returns the limit, or nil if flapping detection is disabled.
func (d *FlappingDetector) activeLimit() *FlappingLimit {
	if l := d.limit.Load(); l != nil && l.Connects > 0 {
		return l
	}
	return nil
}

// SetLimit replaces the limit, and ends the refusals by user and address.
func (d *FlappingDetector) SetLimit(l FlappingLimit) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.limit.Store(&l)
	d.refusedUntil = map[flappingSource]int64{}
}

// IsEnabled reports whether there is a limit.
func (d *FlappingDetector) IsEnabled() bool { return d.activeLimit() != nil }

func (l *FlappingLimit) sourceOf(id, user string, remote net.Addr) (s flappingSource) {
	if l.ByUser {
		s.user = user
	}
	if l.ByAddress {
		s.address = fairshare.Origin(remote)
	}
	if s != (flappingSource{}) {
		s.tenant, _ = tenant.Split(id)
	}
	return s
}

// IsRefused reports whether a client's source may not create new sessions. id is the global ID.
func (d *FlappingDetector) IsRefused(now int64, id, user string, remote net.Addr) bool {
	l := d.activeLimit()
	if l == nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return now < d.refusedUntil[l.sourceOf(id, user, remote)]
}

// CountConnect counts an accepted connection.
func (d *FlappingDetector) CountConnect(now int64, id, user string, remote net.Addr) {
	l := d.activeLimit()
	if l == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.connects == nil || now-d.began > l.Window.Milliseconds() || len(d.connects) == maxFlappingClients {
		d.connects = map[string]recentConnects{}
		d.short = map[flappingSource]int{}
		d.began = now
		maps.DeleteFunc(d.refusedUntil, func(_ flappingSource, until int64) bool { return until <= now })
	}
	count := d.connects[id].count + 1
	d.connects[id] = recentConnects{count, now, l.sourceOf(id, user, remote)}
	if count == l.Connects {
		l.Report(id)
	}
}

// CountDisconnect counts a connection that the client ended soon after it connected. It counts each
// client ID once, so that a client with a fixed ID does not lock out others with the same source.
func (d *FlappingDetector) CountDisconnect(now int64, id string, cause session.DisconnectCause, log *slog.Logger) {
	l := d.activeLimit()
	if l == nil || cause != session.Lost && cause != session.ClientDisconnected && cause != session.ProtocolViolation && cause != session.OverLimit {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	r := d.connects[id]
	if r.count != 1 || now-r.last >= shortConnection || r.source == (flappingSource{}) {
		return
	}
	d.short[r.source]++
	if d.short[r.source] >= l.Connects && d.refusedUntil[r.source] <= now && len(d.refusedUntil) < maxFlappingClients {
		d.refusedUntil[r.source], d.short[r.source] = now+l.Ban.Milliseconds(), 0
		log.Warn("refusing new sessions of a flapping user or address", "user", r.source.user, "address", r.source.address, "for", l.Ban, "setting", "limits.flapping_by")
	}
}

// ErrFlapping refuses a client that reconnects too often.
var ErrFlapping = &mqtt.Error{Code: mqtt.Banned, Reason: "too many short connections (limits.flapping_connects); try again later"}
