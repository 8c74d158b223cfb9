package broker

import (
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file enforces rate limits and quotas on a client's connection attempts, open connections and
// publishes. They apply in addition to the general Limits.

// errConnectRate closes a connection that exceeds the connection rate limit. No CONNACK is sent,
// because many clients stop retrying when they receive an error code.
var errConnectRate = &authUnavailableError{"connection rate limit exceeded (see the quotas setting)"}

// quotaIdentity returns the identity used to select the client's quota.
func (c *Connection) quotaIdentity(id string) *ClientIdentity {
	if m := c.rare; m != nil && m.peer != nil {
		return m.peer
	}
	if c.client != nil {
		if who := c.client.identity(); who != nil {
			return who
		}
	}
	return c.newIdentity(id, "")
}

// releaseQuota stops counting the connection against its quota.
func (c *Connection) releaseQuota(now int64) {
	if c.rare != nil && c.rare.quota != nil {
		c.rare.quota.Release(now)
		c.rare.quota = nil
	}
}

// errRateDebt means that a packet must be read again after a pause.
var errRateDebt = errors.New("broker: waiting for the rate limit")

// errMessageQuota rejects a message that is too large for its tenant's quota.
var errMessageQuota = errors.New("broker: the message exceeds tenant.max_message_size")

// awaitTurn charges count messages and size bytes to the client's rate limits. If the packet must
// wait for the limits, awaitTurn pauses reading and returns errRateDebt, and the packet is read
// again later. After a nil result, the caller must call ConnectionQuota.EndReservation.
func (c *Connection) awaitTurn(w *Worker, count, size int) error {
	pause := c.rare.quota.Reserve(count, size, w.turn.Awake())
	if pause == 0 {
		return nil
	}
	if c.PauseReading(stopRate) {
		time.AfterFunc(pause, func() { c.Post((*resumeAfterQuota)(c)) })
	}
	return errRateDebt
}

// hasQuota reports whether the connection is charged to an account.
func (c *Connection) hasQuota() bool { return c.rare != nil && c.rare.quota != nil }

// checkPublishQuota returns errRateDebt if a PUBLISH of the given size must be read again later. If
// rejection is not nil, the message must be rejected. The connection must have a quota.
func (c *Connection) checkPublishQuota(w *Worker, h mqtt.Header, p *mqtt.Publish) (rejection, err error) {
	share, now := c.rare.quota, w.turn.Awake()
	size := max(int(h.Len()), len(p.Topic)+len(p.Payload)) // the topic may be from an alias
	// If an unread PINGREQ may be overdue, enforce the rate limit for QoS 0 by rejecting messages
	// instead of by pausing.
	if p.QoS == 0 && c.rare.lookahead.overdue(c, now) {
		if share.OverRate(now) {
			return errTooFast, nil
		}
		share.Reserve(1, size, now)
	} else if err := c.awaitTurn(w, 1, size); err != nil {
		return nil, err
	}
	if limit := share.MaxMessageSize(); limit > 0 && int(h.Remaining) > limit {
		return errMessageQuota, nil
	}
	return nil, nil
}

// chargeFilterEvents is like awaitTurn for the client events that a SUBSCRIBE or UNSUBSCRIBE
// causes, one for each filter. It charges nothing if those events have no receiver.
func (c *Connection) chargeFilterEvents(w *Worker, filters, size int) error {
	if !c.hasQuota() || !w.b.Events.wantsFilterEvents(w, c.client) {
		return nil
	}
	err := c.awaitTurn(w, filters, size)
	if err == nil {
		c.rare.quota.EndReservation()
	}
	return err
}

// resumeAfterQuota is a task that resumes reading from a connection that was paused by its rate
// limit.
type resumeAfterQuota Connection

func (q *resumeAfterQuota) RunTask(*netpoll.Turn) { (*Connection)(q).ResumeReading(stopRate) }

// quotaChangeTask is a task that reassigns a connection's quota after SetQuotas.
type quotaChangeTask Connection

func (q *quotaChangeTask) RunTask(t *netpoll.Turn) {
	connection := (*Connection)(q)
	if connection.state != connLive {
		return
	}
	var old *quota.ConnectionQuota
	if connection.rare != nil {
		old = connection.rare.quota
	}
	b, client := connection.b, connection.client
	share := old
	if old != nil || !b.o.Quotas.Empty() {
		share = b.o.Quotas.Reassign(old, connection.quotaIdentity(client.id()), t.Awake())
	}
	if share != old {
		connection.ensureRare().quota = share
	}
	client.mu.Lock()
	defer client.mu.Unlock()
	b.worker(t).mergedLimits.apply(&client.sess, share.Quota().Limits(&b.limits.Load().Session))
}

// errAnonymousAutoCreate refuses to create a queue automatically for an anonymous client.
var errAnonymousAutoCreate = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the queue does not exist, and queues are not created automatically for anonymous clients (see queues.auto_create)"}

// QueueCreator returns the identity and limits under which queues are automatically created for
// this client. Unless allowAnonymous is true, an anonymous client may create queues only if it
// connects from the local machine.
func (c *Connection) QueueCreator(owner tenant.ID, allowAnonymous bool) (by queues.AutoCreator) {
	user := c.client.user()
	if user == "" && !allowAnonymous && !access.IsLocal(c.conn.RemoteAddr()) {
		by.Refused = errAnonymousAutoCreate
		return by
	}
	by.Name = "user " + c.client.tenant().Qualify(user)
	// A tenant can make a backend client create a queue in the tenant's namespace, for example with
	// a Response Topic. The queue therefore counts against the quota of that tenant.
	if owner != "" && owner != c.client.tenant() && !c.b.o.Quotas.Empty() {
		if q := c.b.o.Quotas.TrafficOf(owner); q != nil {
			by.Name, by.Max, by.MaxBytes = "tenant "+string(owner), q.MaxTenantQueues, q.MaxTenantQueueBytes
			return by
		}
	}
	if c.rare != nil {
		if q := c.rare.quota.Quota(); q != nil {
			by.Max, by.MaxBytes = q.MaxQueues, c.rare.quota.MaxQueueBytes()
			if t := c.client.tenant(); t != "" && c.rare.quota.MaxTenantQueues() > 0 {
				by.Name, by.Max = "tenant "+string(t), c.rare.quota.MaxTenantQueues()
			}
		}
	}
	return by
}

// BacklogCreator is like Connection.QueueCreator, for the backlog of a subscription that a session
// already has. If the client is offline, only the quota of the backlog's tenant applies. The caller
// must hold c.mu, and must run on the event loop of the client's connection, if it has one.
func (b *Broker) BacklogCreator(c *Client, owner tenant.ID) queues.AutoCreator {
	if c.activeConn != nil {
		return c.activeConn.QueueCreator(owner, true)
	}
	if owner != "" && !b.o.Quotas.Empty() {
		if q := b.o.Quotas.TrafficOf(owner); q != nil {
			return queues.AutoCreator{Name: "tenant " + string(owner), Max: q.MaxTenantQueues, MaxBytes: q.MaxTenantQueueBytes}
		}
	}
	return queues.AutoCreator{}
}

// RecordQueueCreateFailure is called when a queue could not be created automatically. If the
// client's quota was the cause, it counts the failure in that quota's statistics.
func (c *Connection) RecordQueueCreateFailure(why error) {
	if c.rare != nil && c.rare.quota != nil && errors.Is(why, catalog.ErrTooManyMade) {
		c.rare.quota.RecordQueueLimitHit()
	}
}
