package broker

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// pendingLogins counts the calls to Access.Connect that are in progress. Each runs on its own
// goroutine while the input of its connection waits.
type pendingLogins struct {
	mu   sync.Mutex
	all  int                // guarded by mu
	from map[netip.Addr]int // guarded by mu; keyed by IPv4 address or IPv6 /64 prefix

	abandoned atomic.Uint64 // logins whose connection closed first
	shed      atomic.Uint64 // logins that exceeded maxLogins or their time limit
}

const (
	// maxLogins limits concurrent logins. Each needs a goroutine and a copy of the CONNECT, about
	// 10 KiB in total.
	maxLogins           = 4096
	maxLoginsPerAddress = maxLogins / 2 // so that one address cannot exhaust maxLogins
	loginTimeout        = 5 * time.Second
)

// pendingLogin is one call to Access.Connect that is in progress.
type pendingLogin struct {
	to       *Connection
	from     netip.Addr
	peer     *ClientIdentity
	password []byte
	ctx      *access.LoginContext
	cancel   context.CancelFunc
	rights   Rights
	err      error
}

// authUnavailableError means that the broker cannot currently decide whether to accept a client.
// The connection is closed without a CONNACK so that the client retries. Many clients give up
// permanently on any error code in CONNACK.
type authUnavailableError struct{ cause string }

func (e *authUnavailableError) Error() string { return e.cause }

var errTooManyLogins = &authUnavailableError{"too many concurrent login attempts"}

// authenticate checks the client's credentials with Access and then continues the CONNECT. The
// check is asynchronous unless the result is cached.
func (c *Connection) authenticate(w *Worker, pending *pendingConnect) error {
	p, who := pending.packet, w.b.o.Access
	if p.HasUsername {
		c.ensureRare().user = string(p.Username)
	}
	if who == nil {
		return c.continueConnect(w, pending)
	}
	peer := c.prepareIdentity(w, pending)
	if c.usesEnhancedAuth(p) {
		return c.continueConnect(w, pending)
	}
	var password []byte
	if p.HasPassword {
		password = append([]byte{}, p.Password...)
	}
	if r, ok := who.(CachingAccess); ok {
		if rights, known, err := r.Recall(peer, password); known {
			pending.cachedLogin = true
			return c.handleLoginResult(w, pending, rights, err)
		}
	}
	return w.b.logins.begin(c, pending, password)
}

// prepareIdentity builds the ClientIdentity to pass to Access. Most identities are discarded once
// the client is connected, so it reuses the worker's spare allocations.
func (c *Connection) prepareIdentity(w *Worker, pending *pendingConnect) *ClientIdentity {
	if c.rare == nil {
		c.rare, w.spare = w.spare, nil
	}
	m := c.ensureRare()
	if m.peer == nil {
		m.peer = new(ClientIdentity)
	}
	if pending.address, w.spareAddress = w.spareAddress, nil; pending.address == nil {
		pending.address = new(netpoll.AddrBuffer)
	}
	c.fillIdentity(m.peer, pending.id(), m.user, pending.address)
	return m.peer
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

// begin suspends the connection and calls Access.Connect on a new goroutine. It returns
// errTooManyLogins if too many logins are in progress.
func (p *pendingLogins) begin(connection *Connection, pending *pendingConnect, password []byte) error {
	j := &pendingLogin{to: connection, from: fairshare.Origin(connection.rare.peer.Remote), peer: connection.rare.peer, password: password}
	p.mu.Lock()
	full := p.all >= maxLogins || p.from[j.from] >= maxLoginsPerAddress
	if !full {
		p.all++
		p.from[j.from]++
	}
	p.mu.Unlock()
	if full {
		p.shed.Add(1)
		return errTooManyLogins
	}
	j.ctx, j.cancel = access.NewLoginContext(loginTimeout)
	connection.rare.login = j
	connection.suspend(pending)
	connection.conn.SetAlarm(connectGracePeriod) // in case Access ignores the context's deadline
	// Exits when Access.Connect returns; ctx limits how long that takes.
	go j.run()
	return nil
}

func (p *pendingLogin) run() {
	b := p.to.b
	p.rights, p.err = b.o.Access.Connect(p.ctx, p.peer, p.password)
	p.cancel()
	g := &b.logins
	if errors.Is(p.err, context.DeadlineExceeded) {
		g.shed.Add(1)
	}
	g.mu.Lock()
	g.all--
	if g.from[p.from]--; g.from[p.from] == 0 {
		delete(g.from, p.from)
	}
	g.mu.Unlock()
	p.to.conn.Loop().Post(p)
}

// RunTask handles the result of Access.Connect on the connection's event loop.
func (p *pendingLogin) RunTask(t *netpoll.Turn) {
	connection := p.to
	if connection.rare.login != p || connection.state != connWaiting {
		return // the connection has closed or timed out
	}
	w := connection.b.worker(t)
	pending := connection.rare.connect
	connection.rare.login, connection.rare.connect = nil, nil
	connection.state = connNew
	connection.conn.SetAlarm(connectGracePeriod) // the login may have used up the previous period
	if err := connection.handleLoginResult(w, pending, p.rights, p.err); err != nil {
		connection.refuseConnect(w, err, pending.packet)
	}
}

// handleLoginResult continues a CONNECT with the rights or the error that Access returned.
func (c *Connection) handleLoginResult(w *Worker, pending *pendingConnect, rights Rights, err error) error {
	if err != nil {
		c.logFailedLogin(pending.id(), err)
		return classifyLoginError(err)
	}
	if user := c.rare.peer.User; user != "" {
		c.rare.user = user // Access may have replaced the username, for example from a certificate
	}
	pending.rights = rights
	return c.continueConnect(w, pending)
}

// classifyLoginError returns a refusal or a redirect unchanged, and converts any other error from
// Access to an authUnavailableError.
func classifyLoginError(err error) error {
	if _, ok := errors.AsType[*mqtt.Error](err); ok {
		return err
	}
	if _, ok := errors.AsType[*session.Redirect](err); ok {
		return err
	}
	return &authUnavailableError{err.Error()}
}

// isLoginQueued reports whether the connection is waiting for a queued password check or for an
// authorization source. Both have their own time limits.
func (c *Connection) isLoginQueued() bool {
	return c.rare != nil && (c.rare.lookup != nil || c.rare.login != nil && c.rare.login.ctx.WasQueued())
}

// PendingLogins returns the number of clients whose authentication is queued or in progress.
func (b *Broker) PendingLogins() int {
	b.logins.mu.Lock()
	defer b.logins.mu.Unlock()
	return b.logins.all
}

// UnfinishedLogins returns two counts. The first is the number of logins whose connection closed
// before the result was known. The second is the number of logins that the broker gave up on
// because too many were pending or because they took too long.
func (b *Broker) UnfinishedLogins() (abandoned, shed uint64) {
	return b.logins.abandoned.Load(), b.logins.shed.Load()
}

// watchLogin keeps reading during a login, so that the broker notices immediately if the client
// disconnects, even over TLS and WebSocket.
//
// If hasInput is true, the client has sent further packets after CONNECT, and watchLogin pauses
// reading instead. Those packets must be processed even if the client has disconnected, so the
// broker must not notice a disconnect until it has processed them.
func (c *Connection) watchLogin(hasInput bool) {
	switch {
	case c.state != connWaiting || c.rare == nil || c.rare.login == nil:
	case hasInput:
		c.conn.Pause()
	default:
		c.conn.WatchForClose()
	}
}

// cancelLogin cancels the pending login, if any, of a closed connection.
func (c *Connection) cancelLogin() {
	if c.rare != nil && c.rare.lookup != nil {
		c.rare.lookup.abandoned.Store(true)
	}
	if c.rare != nil && c.rare.login != nil {
		c.b.logins.abandoned.Add(1)
		c.rare.login.cancel()
		c.rare.login = nil
	}
}

// needsIdentity reports whether p holds data that later access checks depend on and that cannot be
// rebuilt from the client's socket.
func needsIdentity(p *ClientIdentity) bool {
	return p.User != "" || p.IsAuthenticated() || !p.Expires.IsZero() || p.Rules != nil || p.Superuser || p.ExternalRights != nil ||
		len(p.Groups) > 0 || len(p.Attributes) > 0 || p.Chains != nil || p.Tenant != "" || p.HasAllTenants || p.RequiredSources != 0
}

// finalizeIdentity returns the identity to keep with the client, or nil if the identity can be
// rebuilt from the connection. finalizeIdentity also releases the state that only authentication
// needed.
func (c *Connection) finalizeIdentity(w *Worker, pending *pendingConnect) *ClientIdentity {
	m := c.rare
	if m == nil {
		return nil
	}
	p := m.peer
	if m.peer = nil; m.user == "" && m.exchange == nil && m.quota == nil && m.tracker == nil {
		c.rare = nil
	}
	if p != nil && needsIdentity(p) {
		return p
	}
	// Reuse the identity and the rare fields for the next login if no references to them remain.
	if c.rare == nil && pending.cachedLogin && pending.rights == nil && w.b.o.Quotas.Empty() {
		*p, *m = ClientIdentity{}, rareConnectionFields{peer: p}
		w.spare, w.spareAddress = m, pending.address
	}
	return nil
}

// ownedByOtherUser reports whether the client's session belongs to a different user than the one
// logged in on this connection. The connection then gets a new session, so that a user never
// receives another user's messages. The caller must hold the client's mutex.
func (c *Connection) ownedByOtherUser(client *Client) bool {
	return BlocksTakeover(client.user(), c.loginUser())
}

// loginUser returns the authenticated username of a connection that is not attached yet.
func (c *Connection) loginUser() string {
	if c.rare == nil || c.rare.peer == nil {
		return ""
	}
	return c.rare.peer.User
}

// inUseByOtherUser reports whether a different user is connected with the client's identifier. Only
// the same user may take over a connection, also while it waits to be reattached.
func (c *Connection) inUseByOtherUser(client *Client) bool {
	client.mu.Lock()
	defer client.mu.Unlock()
	return c.ownedByOtherUser(client) && (client.activeConn != nil || c.b.awake() < client.durable.reattachDeadline())
}

var errClientIDInUse = &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: "another user is connected with this client identifier"}
