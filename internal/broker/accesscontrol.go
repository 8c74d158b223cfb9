package broker

import (
	"encoding/binary"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/ban"
	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A connected client has the access that a new login with the same credentials would get now.
// ListenerInfo.review decides that, and runs at these points:
//   - After each change, for all connections (RecheckRights).
//   - Before a CONNECT takes a step after waiting, if there was a change (handshake.review).
//   - Before a forwarded or reattached connection is attached (handshake.review).
//
// A proxied client is reviewed on two nodes. The owner of its session derives its rights. The node
// with its socket applies that node's own settings, and tells the owner if the client is refused.
// See docs/design/access.md.

// AccessControl applies logins, bans, rights and quotas to the clients of this node.
// It is safe for concurrent use.
type AccessControl struct {
	b *Broker

	// authorCheck is Options.Access if that implements RetainedAuthorCheck, or nil.
	authorCheck  RetainedAuthorCheck
	rechecker    RightsRechecker // likewise
	logins       pendingLogins
	lookups      lookupQueue
	bans         atomic.Pointer[banList] // nil if there are none
	flapping     ban.FlappingDetector
	recheckCount atomic.Uint32 // starts at 1, and increases with each change of access
	versions     accessVersions
	// hasRestrictedSubs is set once a shared subscription is restricted, which means that its
	// client may not receive all of the messages that its filter matches.
	hasRestrictedSubs atomic.Bool
	// awaitsSweep is nil unless SweepRevoked may have work to do; see UseSweepState.
	awaitsSweep func() bool
}

func (ac *AccessControl) init(b *Broker) {
	ac.b = b
	ac.authorCheck, _ = b.o.Access.(RetainedAuthorCheck)
	ac.rechecker, _ = b.o.Access.(RightsRechecker)
	ac.recheckCount.Store(1)
	ac.logins.limit, ac.logins.from = maxLogins, map[netip.Addr][]*pendingLogin{}
}

// RightsRechecker is an optional interface for an Access whose decisions about connected clients
// can change.
type RightsRechecker interface {
	// Review returns the current rights of a client that has logged in, or a *mqtt.Error if the
	// client must be disconnected. It runs on an event loop and must not block.
	Review(p *ClientIdentity) (Rights, error)
}

// review returns the current rights of the client on a socket of this listener, or the error for
// which it is refused. who is nil for a client whose identity is not kept; see needsIdentity. The
// rights are meaningful only if Access is a RightsRechecker.
func (ln *ListenerInfo) review(t *netpoll.Turn, socket *netpoll.Conn, clientID string, who *ClientIdentity) (rights Rights, err error) {
	if who == nil {
		who = &ClientIdentity{Listener: ln.listener, Remote: socket.RemoteAddr(), ClientID: clientID}
		// A socket that was reset has no address. It is about to close, and must not be taken for
		// a remote client that this node's anonymous policy refuses.
		who.Forwarded = socket.Multiplexed() || who.Remote == nil
	}
	if err = ln.b.Access.bans.Load().check(ln.b, t.Now(), clientID, who.User, fairshare.AddressOf(who.Remote)); err != nil {
		return nil, err
	}
	// Check the expiry first. Access may report an expired token as an invalid one, and that would
	// withhold the will.
	err = ln.b.Access.checkExpiry(t, who)
	if err != nil || ln.b.Access.rechecker == nil {
		return nil, err
	}
	return ln.b.Access.rechecker.Review(who)
}

// checkExpiry returns access.ErrExpired if the credentials of who have expired. who may be nil.
func (ac *AccessControl) checkExpiry(t *netpoll.Turn, who *ClientIdentity) error {
	if who != nil && !who.Expires.IsZero() && ac.b.clock.FromDate(who.Expires) <= t.Now() {
		return access.ErrExpired
	}
	return nil
}

// resetTimer sets the connection's timer to the earliest of the keep alive timeout, the expiry of
// the client's credentials and the next acknowledgement stall check. keepAliveLeft is the time
// until the keep alive timeout in milliseconds, or 0 if there is none.
func (c *Connection) resetTimer(t *netpoll.Turn, keepAliveLeft int64) {
	keepAliveLeft = c.nextCheckDelay(keepAliveLeft)
	if c.client.hasFlag(holdsWindows) {
		keepAliveLeft = min(keepAliveLeft, 2*windowIdleTime.Milliseconds())
	}
	if who := c.client.readRare().full; who != nil && !who.Expires.IsZero() {
		if left := max(1, c.b.clock.FromDate(who.Expires)-t.Now()); left < keepAliveLeft {
			keepAliveLeft = min(left, int64(24*time.Hour/time.Millisecond))
		}
	}
	c.conn.SetAlarm(milliseconds(keepAliveLeft))
}

// RecheckRights reviews all connected clients after a change of users, ACL rules, bans or access
// settings. By the time it returns, refused clients can send nothing more, and the new rights of
// the clients whose sessions this node serves apply. It must not be called on an event loop.
func (ac *AccessControl) RecheckRights() {
	ac.recheck(ac.b.clients.each, func(string) bool { return true })
}

// RecheckUsers is like RecheckRights after a change that affects only the named users. A
// result of access.FoldName selects all spellings.
func (ac *AccessControl) RecheckUsers(names map[string]bool) {
	ac.recheck(func(visit func(*Client)) {
		ac.b.clients.each(func(c *Client) {
			c.mu.Lock()
			user, x := c.user(), c.readRare()
			hasLogin := x.packed != "" || x.full != nil
			// A token can replace the name.
			hasToken := x.full != nil && x.full.Method == access.ByJWT
			c.mu.Unlock()
			if hasLogin && (names[user] || names[access.FoldName(user)] || hasToken) {
				visit(c)
			}
		})
	}, func(string) bool { return true })
}

// recheck implements RecheckRights for some clients. each visits those whose sessions this node
// serves, and includes selects the proxied ones by client identifier.
func (ac *AccessControl) recheck(each func(func(*Client)), includes func(clientID string) bool) {
	b := ac.b
	ac.recheckCount.Add(1)
	for _, loop := range b.loops {
		loop.DoBulk(func(t *netpoll.Turn) { b.forwarder.Review(t, includes) })
	}
	each(func(c *Client) {
		if conn := c.connection(); conn != nil {
			conn.conn.Loop().PostBulk((*connectionReview)(conn))
		} else {
			ac.reviewOffline(c)
		}
	})
	b.awaitBulkTasks(b.stop)
	b.awaitBulkTasks(b.stop) // for the tasks that the first tasks have posted
}

// ReviewSoon reviews the client in a later turn. It may be called from any goroutine.
func (c *Connection) ReviewSoon() { c.Post((*connectionReview)(c)) }

// connectionReview is a task that applies the current rights of an attached client, or disconnects
// the client.
type connectionReview Connection

func (r *connectionReview) RunTask(t *netpoll.Turn) {
	if c := (*Connection)(r); c.state == connLive {
		c.reviewAttached(c.b.worker(t), c.client.readRare().sources)
	}
}

// reviewAttached implements connectionReview. previous holds the answers that authorization sources
// have given for this connection, and may be nil.
func (c *Connection) reviewAttached(w *Worker, previous *access.SourceRights) {
	client := c.client
	rights, err := c.review(w.turn, c.conn, client.id(), client.identity())
	if err != nil {
		c.revoke(w, err)
		return
	}
	if c.b.Access.rechecker == nil {
		return
	}
	sourcesOf(rights).Inherit(previous)
	client.mu.Lock()
	if c.prepareReview(sourcesOf(rights)) {
		client.mu.Unlock()
		return
	}
	w.deliverBroadcasts(client)
	left := w.b.Access.applyRights(w, client, rights)
	client.setWillAuthor(w, c)
	client.mu.Unlock()
	w.processLeftovers(client, disconnectLeftovers{moved: left})
}

// revoke disconnects a client that a review has refused. If the client is not attached yet, it is
// refused before it would be.
func (c *Connection) revoke(w *Worker, refusal error) {
	if c.state != connLive {
		if c.rare != nil && c.rare.handshake != nil {
			c.rare.handshake.refusal = refusal
		}
		return
	}
	if !keepsWill(codeAndReason(refusal)) && c.isMoving() {
		// This node may no longer be able to store that the will is withheld. The next owner
		// refuses the client instead, see revokeReattaching.
		c.leaveSession(w.turn)
		return
	}
	code, reason := c.noteRevocation(refusal)
	c.client.mu.Lock()
	c.b.Access.withholdWill(c.client, refusal)
	c.client.mu.Unlock()
	c.closeWithReason(w, code, reason, "")
	if c.conn.Buffered() > 0 {
		c.conn.Abort() // the client is not reading, so a graceful close would stall
	}
	c.detach(w)
}

// isMoving reports whether a live connection is about to be reattached on another node.
func (c *Connection) isMoving() bool {
	c.client.mu.Lock()
	defer c.client.mu.Unlock()
	d := c.client.durable
	return c.tracking != untracked && d != nil && (d.shard.Leaving.Load() || d.shard.Closed())
}

// noteRevocation logs a refusal, makes it the disconnect cause, and returns its DISCONNECT fields.
func (c *Connection) noteRevocation(refusal error) (code mqtt.ReasonCode, reason string) {
	code, reason = codeAndReason(refusal)
	if code == mqtt.Banned {
		code = mqtt.AdministrativeAction // DISCONNECT has no Banned code
	} else if code == mqtt.ClientIdentifierNotValid {
		code = mqtt.NotAuthorized // likewise
	}
	c.Log(slog.LevelInfo, "client disconnected: login is no longer valid", "detail", reason)
	key := insight.RefusalKey{Client: c.clientID(), What: insight.AccessRevoked, Code: code}
	c.b.refusals.Record(c.conn.RemoteAddr(), key, "", denialDetail(refusal), false, c.b.instant())
	c.end = session.Revoked
	return code, reason
}

// withholdWill discards the will message of a refused client, unless keepsWill is true for the
// refusal. The caller must hold c.mu.
func (ac *AccessControl) withholdWill(c *Client, refusal error) {
	if will := c.sess.Will(); will != nil && !keepsWill(codeAndReason(refusal)) {
		ac.b.Wills.reportDeniedWill(c.id(), will.Topic)
		c.sess.DropWill()
	}
}

// keepsWill reports whether a refusal says nothing against the client, so that its will is
// published: its credentials have expired or cannot be checked, or it is banned for flapping.
func keepsWill(code mqtt.ReasonCode, reason string) bool {
	return code == mqtt.MaximumConnectTime || code == mqtt.ImplementationSpecificError || reason == ban.ErrFlapping.Reason
}

// accessVersions orders the replicated changes of users and ACL rules, which reach the nodes at
// different times. A connection is attached only on a node that has applied every change that the
// connection has met, so a move never restores a right that the client has been denied.
type accessVersions struct {
	seen    atomic.Uint64 // newest version known to exist
	applied atomic.Uint64 // version in effect; 0 if this node's users and rules are not replicated
}

func (v *accessVersions) observe(version uint64) {
	for old := v.seen.Load(); old < version && !v.seen.CompareAndSwap(old, version); {
		old = v.seen.Load()
	}
}

// lacks reports whether this node has yet to apply the given version.
func (v *accessVersions) lacks(version uint64) bool {
	applied := v.applied.Load()
	return applied != 0 && applied < version
}

// ApplyAccessVersion calls apply, which puts a version of the cluster's users and ACL rules into
// effect, and returns its error. Versions start at 1 and increase. Calls must not overlap.
func (ac *AccessControl) ApplyAccessVersion(version uint64, apply func() error) error {
	ac.versions.observe(version)
	err := apply()
	if err == nil {
		ac.versions.applied.Store(version)
	}
	return err
}

// reportAccessVersion tells the proxying node which access version has denied an operation.
func (c *Connection) reportAccessVersion(w *Worker) {
	if c.tracking == trackedByProxy {
		proxy.Send(w.turn, c.conn, binary.LittleEndian.AppendUint64([]byte{proxy.FrameAccessVersion}, c.b.Access.versions.seen.Load()))
	}
}

// newIdentity returns a new ClientIdentity for the connection.
func (c *Connection) newIdentity(clientID, user string) *ClientIdentity {
	p := new(ClientIdentity)
	c.fillIdentity(p, clientID, user, nil)
	return p
}

func (c *Connection) fillIdentity(p *ClientIdentity, clientID, user string, room *netpoll.AddrBuffer) {
	*p = ClientIdentity{Listener: c.listener, Remote: c.conn.RemoteAddrIn(room), Version: c.version, ClientID: clientID, User: user}
	if s := c.conn.TLS(); s != nil {
		p.Chains = s.VerifiedChains
	}
}

// needsIdentity reports whether p holds data that later access checks depend on and that cannot be
// rebuilt from the client's socket.
func needsIdentity(p *ClientIdentity) bool {
	return p.User != "" || p.IsAuthenticated() || !p.Expires.IsZero() || p.Rules != nil || p.Superuser || p.ExternalRights != nil ||
		len(p.Groups) > 0 || len(p.Attributes) > 0 || p.Chains != nil || p.Tenant != "" || p.HasAllTenants || p.RequiredSources != 0
}

// CountPasswordLogins returns the number of connected clients whose sessions this node serves, that
// have logged in as a built-in user, and that match.
func (ac *AccessControl) CountPasswordLogins(matches func(*ClientIdentity) bool) (count int) {
	ac.b.clients.each(func(c *Client) {
		c.mu.Lock()
		who, isConnected := c.identity(), c.activeConn != nil
		c.mu.Unlock()
		if isConnected && who != nil && who.HasBuiltInUser() && matches(who) {
			count++
		}
	})
	return count
}

// PendingLogins returns the number of clients whose authentication is queued or in progress.
func (ac *AccessControl) PendingLogins() int {
	ac.logins.mu.Lock()
	defer ac.logins.mu.Unlock()
	return ac.logins.all
}

// UnfinishedLogins returns two counts. The first is the number of logins whose connection closed
// before the result was known. The second is the number of logins that the broker gave up on
// because too many were pending or because they took too long.
func (ac *AccessControl) UnfinishedLogins() (abandoned, shed uint64) {
	return ac.logins.abandoned.Load(), ac.logins.shed.Load()
}

// PendingReviews returns the number of connected clients whose new rights wait for an
// authorization source.
func (ac *AccessControl) PendingReviews() int { return int(ac.lookups.reviews.Load()) }

// limitsOf returns the limits for a restored session. The quota is selected by username and client
// identifier, the only parts of the identity that are stored.
func (ac *AccessControl) limitsOf(who *ClientIdentity, id string) *session.Limits {
	b := ac.b
	if b.o.Quotas.Empty() {
		return &b.limits.Load().Session
	}
	if who == nil {
		who = &ClientIdentity{ClientID: id}
	}
	return b.o.Quotas.For(who).Limits(&b.limits.Load().Session)
}

// QuotaHitCounts returns how often each quota limit was reached, keyed by quota name and limit
// name.
func (ac *AccessControl) QuotaHitCounts() map[[2]string]uint64 { return ac.b.o.Quotas.HitCounts() }

// Quotas returns the quotas in effect. The result may be nil.
func (ac *AccessControl) Quotas() *quota.Quotas { return ac.b.o.Quotas }

// ChargeTenant is like quota.Quotas.ChargeTenant at the current time.
func (ac *AccessControl) ChargeTenant(t tenant.ID, size int) bool {
	return ac.b.o.Quotas.ChargeTenant(t, size, ac.b.awake(), true)
}

// IsTooLargeForTenant reports whether a message of size bytes exceeds the quota of a tenant.
func (ac *AccessControl) IsTooLargeForTenant(t tenant.ID, size int) bool {
	q := ac.b.o.Quotas.TrafficOf(t)
	return q != nil && q.MaxTenantMessageSize > 0 && size > q.MaxTenantMessageSize
}

// QuotaUsage returns the current usage of the quotas, in no particular order.
func (ac *AccessControl) QuotaUsage() []quota.AccountUsage { return ac.b.o.Quotas.Usage(ac.b.awake()) }

// SetQuotas replaces the quotas. The new quotas also apply to connected clients, except for the
// session limits that were announced to those clients in CONNACK. SetQuotas must not be called on
// an event loop.
func (ac *AccessControl) SetQuotas(list []*quota.Quota) {
	ac.b.o.Quotas.Set(list)
	// A publisher reloads its quota when this count changes.
	ac.recheckCount.Add(1)
	ac.b.updateSessionLimits()
}

// encodeIdentity encodes a client's identity for another node. It returns nil if the broker has no
// Access.
func (ac *AccessControl) encodeIdentity(p *ClientIdentity) ([]byte, error) {
	switch codec := ac.b.o.Access.(type) {
	case nil:
		return nil, nil
	case IdentityCodec:
		return codec.Encode(p)
	}
	return nil, errPeerCodec
}

// decodeIdentity decodes the result of encodeIdentity.
func (ac *AccessControl) decodeIdentity(data []byte) (*ClientIdentity, error) {
	switch codec := ac.b.o.Access.(type) {
	case nil:
		return nil, nil
	case IdentityCodec:
		return codec.Decode(data)
	}
	return nil, errPeerCodec
}
