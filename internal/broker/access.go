package broker

import (
	"context"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/session"
)

// ClientIdentity is who is behind a connection.
type ClientIdentity = access.ClientIdentity

// Access decides who may connect, and what they may do. It must be safe for concurrent use. Without
// an Access everything is allowed.
type Access interface {
	// Connect checks the credentials of a CONNECT, and gives what the client may do, nil for
	// everything; password is nil when there is none. It has a goroutine for it, so it may compute
	// or ask another server until ctx is done: the client has gone then, or waited for five
	// seconds. It completes p, which does not change any more afterwards.
	//
	// The error of a refusal is a *mqtt.Error, whose code the client is told where the protocol has
	// a place for it. A *session.Redirect sends the client to another server. Any other error says
	// that there is no answer now: the connection is closed without one, since many clients never
	// come back after a refusal.
	Connect(ctx context.Context, p *ClientIdentity, password []byte) (Rights, error)
}

// Rights are what one client may do. The broker asks on its loops and under its locks, for each
// message: the answer must come at once, from memory, without calling the broker, and be safe for
// concurrent use. A refusal is a *mqtt.Error.
type Rights interface {
	// Publish checks a message before it is published, by its topic; so it does the will when the
	// client connects, and again when it is due.
	Publish(topic []byte, qos byte, retain bool) error
	// Subscribe checks a topic filter; of a shared subscription, the filter without $share and
	// group. whole tells that the client may be given all that the filter matches. If not, Receive
	// is asked about each message.
	Subscribe(filter string, qos byte) (whole bool, err error)
	// Consume checks a subscription to a durable queue or a stream, by its filter
	// ($queue/<name>/..., $stream/<name>/...) and the consumer group, which a stream has none of.
	Consume(filter, group string) error
	// Receive tells whether the client may be given a message, by its topic.
	Receive(topic []byte) bool
}

// HistoryRights are Rights that can allow a client to read messages that were published before it
// subscribed. With other Rights no subscription begins in the past. They are asked as Rights are,
// and beside them.
type HistoryRights interface {
	// Rewind checks the filter of a subscription that begins in the past.
	Rewind(filter string) error
	// ReceivePast tells whether the client may be given a message of the past, by its topic.
	ReceivePast(topic []byte) bool
}

// RetainedAuthorCheck is an Access that can check the author of a message later: a subscriber is
// given a retained message only if its author might still publish it.
type RetainedAuthorCheck interface {
	// Author describes a client that was let in, as text that is kept with what it publishes.
	Author(p *ClientIdentity) string
	// StillMay tells whether an author might publish a message now. It is asked as Rights are.
	StillMay(author string, topic []byte, qos byte, retain bool) bool
}

// CachingAccess is an Access that can answer some calls of Connect at once, from memory.
type CachingAccess interface {
	// Recall is Connect on the event loop: what it can answer from memory, within microseconds. If
	// it cannot, it gives false and leaves p as it was. A client without a name or rights of its
	// own leaves nothing to remember: then p is used again for another one, and Recall must not
	// have kept it, nor its Remote.
	Recall(p *ClientIdentity, password []byte) (r Rights, known bool, err error)
}

// EnhancedAuthAccess is an Access to which clients may prove who they are by enhanced
// authentication (MQTT 5.0, 4.12), in place of Connect.
type EnhancedAuthAccess interface {
	// Prove begins a run of the method with a name, and gives an error where there is no such
	// method. A run that succeeds completes p.
	Prove(p *ClientIdentity, method string) (session.Mechanism, error)
	// Proven gives what a client may do after that, nil for everything.
	Proven(p *ClientIdentity) Rights
}
