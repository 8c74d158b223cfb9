package broker

import (
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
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
	if c.client != nil && c.client.readRare().identity != nil {
		return c.client.readRare().identity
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

// awaitsRateDebt pauses before a connection's first message if its accounts are over their rates,
// and reports whether it did. A client could otherwise avoid each pause by reconnecting.
func (c *Connection) awaitsRateDebt(w *Worker) bool {
	if c.rare == nil || c.rare.quota == nil {
		return false
	}
	debt := c.rare.quota.TakeInitialDebt(w.turn.Awake())
	if debt > 0 && c.PauseReading(stopRate) {
		time.AfterFunc(debt, func() { c.Post((*resumeAfterQuota)(c)) })
	}
	return debt > 0
}

// chargePublish counts a published message against the client's rate limit, and pauses reading for
// a while if the limit is exceeded. If it returns an error, the message must be rejected.
func (c *Connection) chargePublish(w *Worker, qos byte, size int) error {
	if c.rare == nil || c.rare.quota == nil {
		return nil
	}
	share, now := c.rare.quota, w.turn.Awake()
	// If an unread PINGREQ may be overdue, enforce the rate limit for QoS 0 by rejecting messages
	// instead of by pausing.
	rejecting := qos == 0 && c.rare.lookahead.overdue(c, now)
	if rejecting && share.OverRate(now) {
		return errTooFast
	}
	if rest := share.Publish(size, now); rest > 0 && !rejecting && c.PauseReading(stopRate) {
		time.AfterFunc(rest, func() { c.Post((*resumeAfterQuota)(c)) })
	}
	return nil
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
func (c *Connection) QueueCreator(allowAnonymous bool) (by queues.AutoCreator) {
	user := ""
	if who := c.client.readRare().identity; who != nil {
		user = who.User
	}
	if user == "" && !allowAnonymous && !access.IsLocal(c.conn.RemoteAddr()) {
		by.Refused = errAnonymousAutoCreate
		return by
	}
	by.Name = "user " + c.client.tenant().Qualify(user)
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

// RecordQueueCreateFailure is called when a queue could not be created automatically. If the
// client's quota was the cause, it counts the failure in that quota's statistics.
func (c *Connection) RecordQueueCreateFailure(why error) {
	if c.rare != nil && c.rare.quota != nil && errors.Is(why, catalog.ErrTooManyMade) {
		c.rare.quota.RecordQueueLimitHit()
	}
}
