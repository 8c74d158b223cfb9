package broker

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Queues is the interface through which the broker uses durable queues. Package queueing implements
// it. It is optional: a node without queues still serves MQTT. Methods that are called with a
// client's mutex held must not call into a partition.
type Queues interface {
	// Has reports whether a topic filter refers to a queue or a stream.
	Has(filter string) bool
	// Worker returns the per-worker state that w uses to access queues.
	Worker(w *Worker) WorkerQueues
	// Restore reattaches a stored queue subscription at startup, even if the queue no longer
	// exists. group is the consumer group.
	Restore(c *Client, s *session.Subscription, group string) bool
	// AddMember gives the shared subscription s a consumer for its group's backlog. Unless it is
	// restored, WorkerQueues.JoinGroup must follow. The caller must hold the client's mutex.
	AddMember(c *Client, s *session.Subscription, isRestored bool)
	// HasBacklog reports whether the group of a shared subscription's filter has a backlog.
	HasBacklog(filter string) bool
	// StoreInBacklog stores m in the backlog of the named group, and reports whether there is one.
	// If so, it calls begin, and later calls the function that begin returned with the outcome, on
	// any goroutine. isResent is true if the publisher resends m after a failure. Otherwise
	// StoreInBacklog retries by itself.
	StoreInBacklog(name string, m *message.Message, isResent bool, begin func() (done func(isStored bool))) bool
	// Claim claims a QoS 2 message of a backlog for one session. It calls done, on any goroutine,
	// with isWon set if no other claim for the message came first. If isFinal is set, Unclaim
	// cannot return the message afterwards. The caller must not hold a client's mutex.
	Claim(claim *session.Claim, isFinal bool, done func(isWon bool))
	// Unclaim returns the unsent message m of a won claim to its backlog. It is called like Claim.
	// isKept is true if the message cannot be returned, and so stays with the session.
	Unclaim(claim *session.Claim, m *message.Message, done func(isKept bool))
	// HoldsTenantMessages reports whether the named queue, which belongs to no tenant, holds or can
	// receive messages of tenants.
	HoldsTenantMessages(name []byte) bool
	// MemoryByTenant estimates the bytes that the queues of each tenant use on this node.
	MemoryByTenant() map[tenant.ID]int64
}

// WorkerQueues performs queue operations for one worker. Only that worker may call its methods.
type WorkerQueues interface {
	// Publish stores a message in the queue named by its topic. props are the properties of the
	// PUBLISH packet. An error rejects the message. Otherwise the outcome is reported to the
	// AckTarget later.
	Publish(connection *Connection, p *Publication, props *mqtt.Properties, to AckTarget) error
	// MatchBacklogs appends to dst the backlogs of shared subscriptions that must store m.
	MatchBacklogs(m *message.Message, dst []*queues.Queue) []*queues.Queue
	// Capture prepares m for storage in the backlogs and in the queues that capture its topic. It
	// returns nil if there are none. The result is valid until the next call. The publishProps
	// parameter holds the properties of the PUBLISH packet, which contain the publisher's queue
	// options, and may be nil. Capture returns an error if the options are invalid.
	Capture(m *message.Message, backlogs []*queues.Queue, by queues.Publisher, publishProps *mqtt.Properties) (QueueCapture, error)
	// Relay stores an outbox message in its destination queues. It returns false if the message has
	// no such queue. The queues use dedupOrigin to detect duplicates. m must remain valid
	// until the outcome is reported to the AckTarget.
	Relay(m *message.Message, backlogs []*queues.Queue, by queues.Publisher, dedupOrigin partition.DedupOrigin, to AckTarget) bool
	// IsThrottling reports whether FindLine can return a line.
	IsThrottling() bool
	// FindLine returns the line in which a message with the given global topic must wait before its
	// queues can take it, or nil. It prefers a closed line to one that only has other publishers.
	FindLine(topic []byte, qos byte) *WaitingLine
	// JoinGroup adds the client to the group of an accepted shared subscription, and returns true.
	// If that would require waiting, it returns false, and the filter must be passed to Subscribe.
	// packetID is the packet identifier of the SUBSCRIBE.
	JoinGroup(c *Client, filter string, packetID uint16) bool
	// Subscribe processes the queue filters of a SUBSCRIBE, and those for which JoinGroup returned
	// false, and then sends the SUBACK. queueIndexes lists the indexes of those filters, and codes
	// holds the reason codes so far.
	Subscribe(connection *Connection, packet *mqtt.Subscribe, queueIndexes []int, codes []mqtt.ReasonCode)
	// EndTurn submits the work buffered since the previous call.
	EndTurn()
}

// QueueCapture is a message prepared for the queues that capture its topic.
type QueueCapture interface {
	// Queues returns the number of capturing queues.
	Queues() int
	// Admit returns the reason why one of the queues cannot store the message now, or nil.
	Admit() error
	// Reserve counts the message against the queues' limits until release is called.
	Reserve() (release func())
	// Store stores the message in every queue and reports the results to the AckTarget.
	Store(to AckTarget)
}

// QueueConsumers holds the queue subscriptions of one client.
type QueueConsumers interface {
	// Attach restarts delivery to a resumed session. The caller must not hold the client's mutex.
	Attach(w *Worker)
	// SubackSent starts delivery to the consumers that the SUBSCRIBE with the given packet
	// identifier has added. The caller must not hold the client's mutex.
	SubackSent(packetID uint16)
	// ShareWindow signals that the client may be able to accept more messages. It returns how many
	// free slots of the in-flight window the session's queued messages must leave to the consumers,
	// which then call Worker.UseSparedWindow. The caller must hold the client's mutex.
	ShareWindow(w *Worker) (spared int)
	// Member returns the consumer that Queues.AddMember has made for s, or nil. The caller must
	// hold the client's mutex.
	Member(s *session.Subscription) QueueLeaseSource
	// OldestBacklogMessage returns the client's oldest message of a backlog that is in flight, and
	// the name of its group. The caller must hold the client's mutex.
	OldestBacklogMessage() (lease session.LeaseID, group string)
	// Detach records why the client's connection ended. The caller must hold the client's mutex.
	Detach(end session.DisconnectCause)
	// Leave removes the client's consumers from their consumer groups. For SessionOffline, that
	// lasts until the session resumes. Stream cursors are deleted only for SessionEnded.
	//
	// The list parameter holds the messages that the session is returning to their sources. For
	// each consumer, Leave appends an entry that carries out the removal when it is passed to
	// RequeueTarget.Return. Leave returns the extended list. The caller must hold the client's
	// mutex, and must process the list after releasing the mutex.
	Leave(list []session.ReturnedMessage, reason LeaveReason) []session.ReturnedMessage
}

// QueueLeaseSource is the queue consumer through which messages are leased to a client. It is
// stored in session.RareSubOptions.Source.
type QueueLeaseSource interface {
	RequeueTarget
	// Settling is called when the client acknowledges a leased message. oldest is true if that
	// message was the oldest one in flight. The caller must hold the client's mutex.
	Settling(oldest bool, now int64)
	// Settled passes the client's acknowledgement to the queue. The caller must not hold the
	// client's mutex.
	Settled(w *Worker, s session.SettledDelivery)
	// Review checks that the client is still authorized to consume. If it is not, Review returns
	// entries that remove the consumer from its queue when they are passed to RequeueTarget.Return.
	// The subscription remains, and delivery resumes if authorization is restored. The caller must
	// hold the client's mutex, and must release the mutex before it calls Return.
	Review() []session.ReturnedMessage
	// Unsubscribe cancels the subscription. The caller must hold the client's mutex, and must pass
	// the result to RequeueTarget.Return after releasing the mutex.
	Unsubscribe() session.ReturnedMessage
}

// RequeueTarget receives the leased messages and consumers that a session returns to a queue.
// Return must be called without any client's mutex held.
type RequeueTarget interface {
	Return(w *Worker, t *session.ReturnedMessage)
}

// UseQueues connects the broker to its durable queues. It must be called before any client
// connects.
func (b *Broker) UseQueues(q Queues) { b.queues = q }

// SetIdentity sets the cluster's identifier, which is the same on all nodes of a cluster and
// differs between clusters; see session.IdentityProperty. SetIdentity must be called before Start.
func (b *Broker) SetIdentity(id string) { b.identity = id }

var queuePrefix = []byte(queues.Prefix)

// isQueueTopic reports whether a topic addresses a queue directly. Messages to such a topic go only
// to that queue.
func (b *Broker) isQueueTopic(topic []byte) bool {
	return b.queues != nil && bytes.HasPrefix(topic, queuePrefix)
}

// isQueueOfTenantMessages reports whether a topic names a queue for which
// Queues.HoldsTenantMessages is true.
func (b *Broker) isQueueOfTenantMessages(topic []byte) bool {
	if !b.isQueueTopic(topic) {
		return false
	}
	name, _ := queues.Split(topic[len(queuePrefix):])
	return b.queues.HoldsTenantMessages(name)
}

// The following methods are exported for the implementation of Queues.

// Worker returns the worker for a turn.
func (b *Broker) Worker(t *netpoll.Turn) *Worker { return b.worker(t) }

// Loop maps n to an event loop. The same n always yields the same loop.
func (b *Broker) Loop(n int) *netpoll.Loop { return b.loops[n%len(b.loops)] }

// Post posts a task to the event loop of the client's current or most recent connection.
func (b *Broker) Post(c *Client, m netpoll.Task) { b.loops[c.loopIndex()].Post(m) }

// EachClient calls visit for every client. Clients added or removed concurrently may be skipped.
func (b *Broker) EachClient(visit func(*Client)) { b.clients.each(visit) }
