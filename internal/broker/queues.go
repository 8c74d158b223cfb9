package broker

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Queues is the port to durable queues: what the broker asks of them for its clients (package
// queueing). A node without any serves MQTT all the same. What of it is called under a client's
// mutex must not call a partition.
type Queues interface {
	// Has tells whether a topic filter is that of a queue or a stream.
	Has(filter string) bool
	// Worker gives what a worker does with queues.
	Worker(w *Worker) WorkerQueues
	// Restore makes a subscription to a queue one again when the node starts, also when the queue
	// is gone. group is that of the consumer.
	Restore(c *Client, s *session.Subscription, group string) bool
}

// WorkerQueues is what one worker does with queues. Only the worker calls it.
type WorkerQueues interface {
	// Publish takes a message to a queue that its topic names. wishes are the properties of its
	// PUBLISH. The error refuses it; else to is told.
	Publish(l *Connection, p *Publication, wishes *mqtt.Properties, to AckTarget) error
	// Capture gives the message as the queues store it that capture its topic, nil when none do,
	// until the next one comes. wishes are the properties in which its publisher says what they are
	// to do with it, nil for none; the error is what is wrong with them.
	Capture(m *message.Message, wishes *mqtt.Properties) (QueueCapture, error)
	// Relay stores a message of an outbox in the queues that it is for; false when there are none.
	// A queue that has it by now knows it by from. m stays until to is told.
	Relay(m *message.Message, from partition.DedupOrigin, to AckTarget) bool
	// Throttle stops to read a publisher while too much is on its way into queues.
	Throttle(l *Connection)
	// Subscribe answers a SUBSCRIBE when its filters at these places, which are those of queues,
	// have been seen to. codes are the answers to the others.
	Subscribe(l *Connection, packet *mqtt.Subscribe, at []int, codes []mqtt.ReasonCode)
	// EndTurn hands over what was gathered since the last time.
	EndTurn()
}

// QueueCapture is a message on its way into the queues that capture its topic.
type QueueCapture interface {
	// Queues is how many they are.
	Queues() int
	// Store stores it, and tells the publisher.
	Store(to AckTarget)
}

// QueueConsumers are the subscriptions of one client to queues.
type QueueConsumers interface {
	// Attach lets messages come to a session that goes on. The caller does not hold the client's
	// mutex.
	Attach(w *Worker)
	// Room tells that the client may take more. The caller holds the client's mutex, as of the
	// following.
	Room(w *Worker)
	// Detach tells why the client's connection ended.
	Detach(end session.DisconnectCause)
	// Leave takes the consumers out of their groups, for the time being or, if the session ends,
	// for good: returned is what the session gives back, and so are they, to be carried out after
	// the client's mutex.
	Leave(returned []session.ReturnedMessage, ends bool) []session.ReturnedMessage
}

// QueueLeaseSource is the source (session.RareSubOptions.Source) of messages that a queue has
// leased to a client.
type QueueLeaseSource interface {
	RequeueTarget
	// Settling tells that the client has settled one; oldest: that it had begun with before the
	// others. The caller holds the client's mutex.
	Settling(oldest bool, now int64)
	// Settled tells what the client said of it. The caller does not hold the client's mutex.
	Settled(w *Worker, s session.SettledDelivery)
	// Review looks whether the client may still consume. If not, the consumer leaves its queue, by
	// what is to be returned after the client's mutex, which the caller holds; the subscription
	// stays, and is served again when the right comes back.
	Review() []session.ReturnedMessage
	// Unsubscribe takes the subscription back. What it gives is to be returned after the client's
	// mutex, which the caller holds.
	Unsubscribe() session.ReturnedMessage
}

// RequeueTarget is the source of what a session gives back that a queue has to know of. The caller
// holds no client's mutex.
type RequeueTarget interface {
	Return(w *Worker, t *session.ReturnedMessage)
}

// UseQueues gives the broker its queues, before it has a client.
func (b *Broker) UseQueues(q Queues) { b.queues = q }

// Identify says what the brokers of this cluster have in common, and no other: see
// session.IdentityProperty. Before Start.
func (b *Broker) Identify(id string) { b.identity = id }

var queuePrefix = []byte(queues.Prefix)

// ofQueue tells whether a topic names a queue, and what is published to it is for that queue alone.
func (b *Broker) ofQueue(topic []byte) bool {
	return b.queues != nil && bytes.HasPrefix(topic, queuePrefix)
}

// The following is what Queues need of the broker beside what stands with a connection, a client or
// a message.

// Worker finds the worker of a turn.
func (b *Broker) Worker(t *netpoll.Turn) *Worker { return b.worker(t) }

// Loop gives one of the loops for a number, always the same.
func (b *Broker) Loop(n int) *netpoll.Loop { return b.loops[n%len(b.loops)] }

// Post sends mail to the loop that has, or had, a client's connection.
func (b *Broker) Post(c *Client, m netpoll.Mail) { b.loops[c.loop.Load()].Post(m) }

// EachClient visits every client that there is. Those that come or go meanwhile may be missed.
func (b *Broker) EachClient(visit func(*Client)) { b.clients.each(visit) }
