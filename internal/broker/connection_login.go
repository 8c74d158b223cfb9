package broker

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// pendingLogins are the CONNECTs that Access is still deciding on. Each has a goroutine, and its
// connection is not read meanwhile.
type pendingLogins struct {
	mu   sync.Mutex
	all  int                // guarded by mu
	from map[netip.Addr]int // guarded by mu; as refusals tell addresses apart
}

const (
	// at a time; each costs a goroutine and the CONNECT, some 10 KiB
	maxLogins        = 4096
	maxLoginsFromOne = maxLogins / 2 // of one address, so that there is room for the others
	loginTimeout     = 5 * time.Second
)

// pendingLogin is one CONNECT that Access is deciding on.
type pendingLogin struct {
	to       *Connection
	from     netip.Addr
	peer     *ClientIdentity
	password []byte
	ctx      context.Context
	cancel   context.CancelFunc
	rights   Rights
	err      error
}

// authUnavailableError is why Access could not say whether a client may connect. The client is told
// nothing, so that it comes again: a code in CONNACK, whatever it means, is the end for many.
type authUnavailableError struct{ cause string }

func (e *authUnavailableError) Error() string { return e.cause }

var errCrowded = &authUnavailableError{"too many clients log in at the same time"}

// authenticate has Access say who connects, and goes on when it has.
func (c *Connection) authenticate(w *Worker, pending *pendingConnect) error {
	p, who := pending.packet, w.b.o.Access
	if p.HasUsername {
		c.rest().user = string(p.Username)
	}
	if who == nil {
		return c.welcome(w, pending)
	}
	pending.asked = w.b.reviews.Load()
	peer := c.introduce(w, pending)
	if c.proves(p) {
		return c.welcome(w, pending)
	}
	var password []byte
	if p.HasPassword {
		password = append([]byte{}, p.Password...)
	}
	if r, ok := who.(CachingAccess); ok {
		if rights, known, err := r.Recall(peer, password); known {
			pending.recalled = true
			return c.identified(w, pending, rights, err)
		}
	}
	return w.b.logins.begin(c, pending, password)
}

// introduce makes the ClientIdentity that Access is asked about. Most are forgotten when the client
// is connected, and the next one has their room.
func (c *Connection) introduce(w *Worker, pending *pendingConnect) *ClientIdentity {
	if c.rare == nil {
		c.rare, w.spare = w.spare, nil
	}
	m := c.rest()
	if m.peer == nil {
		m.peer = new(ClientIdentity)
	}
	if pending.address, w.spareAddress = w.spareAddress, nil; pending.address == nil {
		pending.address = new(netpoll.AddrRoom)
	}
	c.describeAs(m.peer, pending.id(), m.user, pending.address)
	return m.peer
}

// describe makes the ClientIdentity of a connection.
func (c *Connection) describe(clientID, user string) *ClientIdentity {
	p := new(ClientIdentity)
	c.describeAs(p, clientID, user, nil)
	return p
}

func (c *Connection) describeAs(p *ClientIdentity, clientID, user string, room *netpoll.AddrRoom) {
	*p = ClientIdentity{Listener: c.listener, Remote: c.conn.RemoteAddrIn(room), Version: c.version, ClientID: clientID, User: user}
	if s := c.conn.TLS(); s != nil {
		p.Certificates = s.PeerCertificates
	}
}

// begin has Access think about a CONNECT while the connection rests.
func (g *pendingLogins) begin(l *Connection, pending *pendingConnect, password []byte) error {
	j := &pendingLogin{to: l, from: fairshare.Origin(l.rare.peer.Remote), peer: l.rare.peer, password: password}
	g.mu.Lock()
	full := g.all >= maxLogins || g.from[j.from] >= maxLoginsFromOne
	if !full {
		g.all++
		g.from[j.from]++
	}
	g.mu.Unlock()
	if full {
		return errCrowded
	}
	j.ctx, j.cancel = context.WithTimeout(context.Background(), loginTimeout)
	l.rare.login = j
	l.suspend(pending)
	l.conn.SetAlarm(answerPatience) // for an Access that does not heed ctx
	go j.run()                      // ends with the answer of Access, which ctx bounds
	return nil
}

func (j *pendingLogin) run() {
	b := j.to.b
	j.rights, j.err = b.o.Access.Connect(j.ctx, j.peer, j.password)
	j.cancel()
	g := &b.logins
	g.mu.Lock()
	g.all--
	if g.from[j.from]--; g.from[j.from] == 0 {
		delete(g.from, j.from)
	}
	g.mu.Unlock()
	j.to.conn.Loop().Post(j)
}

// Mail is the answer of Access, back at the loop of the connection.
func (j *pendingLogin) Mail(t *netpoll.Turn) {
	l := j.to
	if l.rare.login != j || l.state != linkWaiting {
		return // the client went, or waited too long
	}
	w := l.b.worker(t)
	pending := l.rare.connect
	l.rare.login, l.rare.connect = nil, nil
	l.state = linkNew
	if err := l.identified(w, pending, j.rights, j.err); err != nil {
		l.refuse(w, err, pending.packet)
	}
}

// identified goes on with a CONNECT when Access has answered.
func (c *Connection) identified(w *Worker, pending *pendingConnect, rights Rights, err error) error {
	if err != nil {
		return unanswered(err)
	}
	if user := c.rare.peer.User; user != "" {
		c.rare.user = user // Access may know a better name, from a certificate for one
	}
	pending.rights = rights
	if err := c.screenWill(pending); err != nil {
		return err
	}
	return c.welcome(w, pending)
}

// unanswered tells an answer of Access from the lack of one.
func unanswered(err error) error {
	if _, ok := errors.AsType[*mqtt.Error](err); ok {
		return err
	}
	if _, ok := errors.AsType[*session.Redirect](err); ok {
		return err
	}
	return &authUnavailableError{err.Error()}
}

// abandon ends the login of a client that has gone.
func (c *Connection) abandon() {
	if c.rare != nil && c.rare.login != nil {
		c.rare.login.cancel()
		c.rare.login = nil
	}
}
