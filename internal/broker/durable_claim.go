package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// messageClaim is a task that decides whether a session may send a QoS 2 message that it has stored
// from the backlog of a shared subscription. After a failure, another member may have stored the
// same message, and only the first claim wins. The task runs twice on the client's event loop: once
// to make the claim, and once to apply the result. If the connection or the session has ended
// meanwhile, the task returns the message to the backlog, and runs a third time.
type messageClaim struct {
	d      *durableSession
	claim  *session.Claim
	id     uint16 // packet identifier
	number uint64 // journal number

	isDecided, isWon bool
	isFinal          bool // the message cannot be given back
}

// beginClaim starts the claim of a stored message. It takes no lock.
//
// The claim of a restored message is final. The session's former owner may still try to give the
// message back, and the order in the backlog's log decides whether that return or this claim takes
// effect.
func (d *durableSession) beginClaim(claim *session.Claim, id uint16, number uint64, isRestored bool) {
	d.b.Post(d.c, &messageClaim{d: d, claim: claim, id: id, number: number, isFinal: isRestored})
}

func (m *messageClaim) RunTask(t *netpoll.Turn) {
	d, c := m.d, m.d.c
	if !m.isDecided {
		d.b.queues.Claim(m.claim, m.isFinal, func(isWon bool) {
			m.isDecided, m.isWon = true, isWon
			d.b.Post(c, m)
		})
		return
	}
	w := d.b.worker(t)
	c.mu.Lock()
	if unsent := m.findUnsent(); unsent != nil && m.isWon && !m.isFinal {
		unsent = unsent.Keep()
		c.mu.Unlock()
		d.b.queues.Unclaim(m.claim, unsent, func(isKept bool) {
			unsent.Release()
			m.isFinal, m.isWon = true, isKept
			d.b.Post(c, m)
		})
		return
	}
	m.claim.SetUnderWay(false)
	if orphan := m.claim.Orphan(); orphan != nil {
		orphan.Message.Release()
		w.endLease(c, orphan.Lease)
	}
	switch {
	case m.hasSession():
		m.apply(w)
	case d.ending && m.isWon: // if the session has moved instead, its next owner repeats the claim
		w.ReportDrop(drop.Event{Reason: drop.SessionEnded, To: drop.Client(c.id()), Count: 1})
	}
	c.mu.Unlock()
	w.afterAcks()
}

// hasSession reports whether the client still has the session that made the claim, even if that is
// being deleted from its shard. The caller must hold the client's mutex.
func (m *messageClaim) hasSession() bool { return m.d.c.durable == m.d && !m.d.shard.Closed() }

// findUnsent returns the message if it belongs back in the backlog, because its connection or its
// session has ended. The caller must hold the client's mutex.
func (m *messageClaim) findUnsent() *message.Message {
	if orphan := m.claim.Orphan(); orphan != nil {
		return orphan.Message
	} else if !m.hasSession() {
		return nil
	}
	return m.d.c.sess.AbandonedMessage(m.id, m.number)
}

// apply sends or discards the message. The caller must hold the client's mutex.
func (m *messageClaim) apply(w *Worker) {
	c := m.d.c
	w.endLease(c, c.sess.ResolveClaim(m.id, m.number, m.isWon))
	if del, message, ok := c.sess.Release(w.turn.Now(), m.id, m.number); ok && c.activeConn != nil {
		w.Send(c, message, &del)
	} else {
		c.pumpSoon(w.b)
	}
}

// endLease adds the ended lease of a claimed message to w.leases, which afterAcks reports to the
// backlog. It does nothing if the message has no lease. The caller must hold the client's mutex.
func (w *Worker) endLease(c *Client, lease session.SettledDelivery) {
	lessor, ok := lease.Source.(QueueLeaseSource)
	if !ok || lease.Token == 0 {
		return
	}
	lessor.Settling(false, 0)
	w.leases = append(w.leases, lease)
	if g := c.Consumers(); g != nil {
		g.ShareWindow(w)
	}
}

// pumpSoon resumes sending to the client, if it is connected, in a task on its event loop. Use it
// when sending can continue for a reason other than an acknowledgement. The caller must hold c.mu.
func (c *Client) pumpSoon(b *Broker) {
	if connection := c.activeConn; connection != nil {
		connection.do(func(t *netpoll.Turn) {
			if connection.state == connLive {
				connection.pump(b.worker(t))
			}
		})
	}
}
