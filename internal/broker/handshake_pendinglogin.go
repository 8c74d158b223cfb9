package broker

import (
	"context"
	"errors"
	"net/netip"
	"slices"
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
	mu    sync.Mutex
	all   int // guarded by mu
	limit int // maximum value of all; guarded by mu
	// from is guarded by mu, and keyed by IPv4 address or IPv6 /64 prefix. Logins are oldest first.
	from map[netip.Addr][]*pendingLogin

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

// begin suspends the connection and calls Access.Connect on a new goroutine. It returns
// errTooManyLogins if too many logins are in progress.
func (p *pendingLogins) begin(h *handshake, password []byte) error {
	connection := h.c
	j := &pendingLogin{to: connection, from: fairshare.Origin(connection.rare.peer.Remote), peer: connection.rare.peer, password: password}
	j.ctx, j.cancel = access.NewLoginContext(loginTimeout)
	if !p.add(j) {
		j.cancel()
		p.shed.Add(1)
		return errTooManyLogins
	}
	connection.rare.login = j
	h.wait(stepBeginExchange)
	connection.conn.SetAlarm(connectGracePeriod) // in case Access ignores the context's deadline
	// Exits when Access.Connect returns; ctx limits how long that takes.
	go j.run()
	return nil
}

// add registers the login j, and reports whether it may begin. If the limit on pending logins is
// reached, the newest login of the address with the most logins is rejected, so that a few
// addresses cannot lock out all others.
func (p *pendingLogins) add(j *pendingLogin) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	own := p.from[j.from]
	if len(own) >= maxLoginsPerAddress {
		return false
	}
	if p.all >= p.limit {
		busiest := own
		for _, list := range p.from {
			if len(list) > len(busiest) {
				busiest = list
			}
		}
		if len(busiest) <= len(own)+1 {
			return false
		}
		newest := busiest[len(busiest)-1]
		newest.cancel()
		p.remove(newest)
		p.shed.Add(1)
	}
	p.all++
	p.from[j.from] = append(own, j)
	return true
}

// remove unregisters j, if it is still registered. The caller must hold mu.
func (p *pendingLogins) remove(j *pendingLogin) {
	list := p.from[j.from]
	i := slices.Index(list, j)
	if i < 0 {
		return
	}
	p.all--
	if p.from[j.from] = slices.Delete(list, i, i+1); len(list) == 1 {
		delete(p.from, j.from)
	}
}

func (p *pendingLogin) run() {
	b := p.to.b
	p.rights, p.err = b.o.Access.Connect(p.ctx, p.peer, p.password)
	p.cancel()
	g := &b.Access.logins
	if errors.Is(p.err, context.DeadlineExceeded) {
		g.shed.Add(1)
	}
	g.mu.Lock()
	g.remove(p)
	g.mu.Unlock()
	p.to.conn.Loop().Post(p)
}

// RunTask handles the result of Access.Connect on the connection's event loop.
func (p *pendingLogin) RunTask(t *netpoll.Turn) {
	connection := p.to
	if connection.rare.login != p || connection.state != connWaiting {
		return // the connection has closed or timed out
	}
	h := connection.rare.handshake
	connection.rare.login = nil
	connection.conn.SetAlarm(connectGracePeriod) // the login may have used up the previous period
	err := h.applyLoginResult(p.rights, p.err)
	h.resume(connection.b.worker(t), err)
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

// watchLogin keeps reading during a login, so that the broker notices immediately if the client
// disconnects, even over TLS and WebSocket.
//
// If hasInput is true, the client has sent further packets after CONNECT, and watchLogin pauses
// reading instead. Those packets must be processed even if the client has disconnected, so the
// broker must not notice a disconnect until it has processed them.
func (c *Connection) watchLogin(hasInput bool) {
	if c.state != connWaiting {
		return
	}
	paced := c.pacedConnect()
	if paced != nil {
		paced.hasInput = hasInput
	}
	switch {
	case c.rare.login == nil && paced == nil:
	case hasInput:
		c.conn.Pause()
	default:
		c.conn.WatchForClose()
	}
}

// cancelLogin cancels the pending login, if any, of a closed connection.
func (c *Connection) cancelLogin() {
	if p := c.pacedConnect(); p != nil {
		p.cancel()
	}
	if c.rare != nil && c.rare.lookup != nil {
		c.rare.lookup.abandoned.Store(true)
	}
	if c.rare != nil && c.rare.login != nil {
		c.b.Access.logins.abandoned.Add(1)
		c.rare.login.cancel()
		c.rare.login = nil
	}
}
