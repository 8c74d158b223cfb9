package broker

import (
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// What a client may take beside the limits of everybody is counted here, and nowhere else: its
// connects, its connections, and what it publishes.

// errDelayed has a client come again, without an answer: for many the code that there is for it is
// the end.
var errDelayed = &authUnavailableError{"too many connects per second: quotas"}

// quotaPeer is who the quotas are asked about.
func (c *Connection) quotaPeer(id string) *ClientIdentity {
	if m := c.rare; m != nil && m.peer != nil {
		return m.peer
	}
	if c.client != nil && c.client.has().who != nil {
		return c.client.has().who
	}
	return c.describe(id, "")
}

// takeTurn goes on with a CONNECT when its quota has room for another one.
func (c *Connection) takeTurn(w *Worker, pending *pendingConnect) error {
	if w.b.o.Quotas.Empty() {
		c.claim(w, pending)
		return nil
	}
	wait, ok := w.b.o.Quotas.Connect(c.quotaPeer(pending.id()), w.turn.Awake())
	switch {
	case !ok:
		return errDelayed
	case wait <= 0:
		c.claim(w, pending)
		return nil
	}
	own := c.suspend(pending)
	c.conn.SetAlarm(wait + answerPatience)
	time.AfterFunc(wait, func() {
		c.do(func(t *netpoll.Turn) {
			if c.awaits(own) { // else the client has gone
				c.resumeWith(c.b.worker(t), own)
			}
		})
	})
	return nil
}

// join counts a connection of c, and gives the session the limits of its quota. The error refuses
// it. The caller holds c.mu.
func (c *Connection) join(client *Client, now int64) error {
	general := &c.b.limits.Load().Session
	if c.b.o.Quotas.Empty() {
		client.sess.SetLimits(general)
		return nil
	}
	share, err := c.b.o.Quotas.Join(c.quotaPeer(client.id()), now)
	if err != nil {
		return err
	}
	if share != nil {
		c.rest().share = share
	}
	client.sess.SetLimits(share.Quota().Limits(general))
	return nil
}

// limitsOf gives the limits of a session that was restored, by what the disk says of its client:
// the user and the identifier.
func (b *Broker) limitsOf(who *ClientIdentity, id string) *session.Limits {
	if b.o.Quotas.Empty() {
		return &b.limits.Load().Session
	}
	if who == nil {
		who = &ClientIdentity{ClientID: id}
	}
	return b.o.Quotas.For(who).Limits(&b.limits.Load().Session)
}

// leave ends that.
func (c *Connection) leave(now int64) {
	if c.rare != nil && c.rare.share != nil {
		c.rare.share.Leave(now)
		c.rare.share = nil
	}
}

// charge counts a message that the client has published, and slows the client down when it is too
// fast: the next one waits for a while. The error refuses the message.
func (c *Connection) charge(w *Worker, qos byte, size int) error {
	if c.rare == nil || c.rare.share == nil {
		return nil
	}
	share, now := c.rare.share, w.turn.Awake()
	if qos == 0 && c.rare.ahead.overdue(c, now) && share.Behind(now) {
		return errTooFast
	}
	if rest := share.Publish(size, now); rest > 0 && c.PauseReading(stopRate) {
		time.AfterFunc(rest, func() { c.Post((*resumeAfterQuota)(c)) })
	}
	return nil
}

// resumeAfterQuota is mail that resumes reading a connection which its quota had paused.
type resumeAfterQuota Connection

func (m *resumeAfterQuota) Mail(*netpoll.Turn) { (*Connection)(m).ResumeReading(stopRate) }

// QuotasMet gives how often each limit of a quota was met, by the names of both.
func (b *Broker) QuotasMet() map[[2]string]uint64 { return b.o.Quotas.Met() }

// QuotaUsage gives what is taken of the quotas, in no order.
func (b *Broker) QuotaUsage() []access.QuotaUsage { return b.o.Quotas.Usage(b.awake()) }

// SetQuotas changes the quotas. They count for clients that are connected too, but for the limits
// of their sessions: those were told when they connected.
func (b *Broker) SetQuotas(list []*access.Quota) {
	b.o.Quotas.Set(list)
	b.clients.each(func(c *Client) {
		if l := c.connection(); l != nil {
			l.Post((*quotaChangeMail)(l))
		}
	})
}

// quotaChangeMail is mail that moves a connection to quotas that have changed.
type quotaChangeMail Connection

func (m *quotaChangeMail) Mail(t *netpoll.Turn) {
	l := (*Connection)(m)
	if l.state != linkLive {
		return
	}
	var old *access.ConnectionQuota
	if l.rare != nil {
		old = l.rare.share
	}
	if share := l.b.o.Quotas.Rejoin(old, l.quotaPeer(l.client.id()), t.Awake()); share != old {
		l.rest().share = share
	}
}

// errNoMaker refuses to make a queue for somebody unknown.
var errNoMaker = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "there is no such queue, and none is made for clients without a name: queues.auto_create"}

// Maker says in whose name a queue is made that the client uses. Without open that is nobody whose
// user is not known, unless it is on the same machine.
func (c *Connection) Maker(open bool) (by queues.AutoCreator) {
	user := ""
	if who := c.client.has().who; who != nil {
		user = who.User
	}
	if user == "" && !open && !access.Local(c.conn.RemoteAddr()) {
		by.Refused = errNoMaker
		return by
	}
	by.Name = "user " + user
	if c.rare != nil {
		if q := c.rare.share.Quota(); q != nil {
			by.Max, by.MaxBytes = q.MaxQueues, q.MaxQueueBytes
		}
	}
	return by
}

// NotMade counts that there is no queue for the client, if its quota is why.
func (c *Connection) NotMade(why error) {
	if c.rare != nil && c.rare.share != nil && errors.Is(why, catalog.ErrTooManyMade) {
		c.rare.share.Refused()
	}
}
