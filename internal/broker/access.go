package broker

import (
	"context"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// ClientIdentity describes the client behind a connection.
type ClientIdentity = access.ClientIdentity

// Access authenticates clients and determines their permissions. It must be safe for concurrent
// use. A broker without an Access allows everything.
type Access interface {
	// Connect checks the credentials of a CONNECT and returns the client's rights; nil rights allow
	// everything. password is nil if the packet has none. Connect runs on its own goroutine, so it
	// may hash a password or query another server until ctx is done. ctx is done when the client
	// disconnects, or after five seconds. Connect fills in p, which must not change afterwards.
	//
	// To refuse the connection, return a *mqtt.Error; its code is sent to the client if the
	// protocol version allows it. A *session.Redirect sends the client to another server. Any other
	// error means that authentication is temporarily unavailable. The connection is then closed
	// without a CONNACK, because many clients never reconnect after a refusal.
	Connect(ctx context.Context, p *ClientIdentity, password []byte) (Rights, error)
}

// Rights authorizes the operations of one client. The broker calls it for each message, on its
// event loops and with its locks held. Its methods must therefore return immediately, from memory,
// must not call the broker, and must be safe for concurrent use. A denial is reported as a
// *mqtt.Error.
type Rights interface {
	// Publish authorizes publishing a message to topic. It is also called for the will message,
	// once when the client connects and again when the will is due.
	Publish(topic []byte, qos byte, retain bool) error
	// Subscribe authorizes a topic filter. For a shared subscription, filter does not include the
	// $share/<group>/ prefix. If the bool result is true, the client may receive every message that
	// matches the filter. Otherwise the broker calls Receive for each message.
	Subscribe(filter string, qos byte) (whole bool, err error)
	// Consume authorizes a subscription to a durable queue or a stream. filter has the form
	// $queue/<name>/... or $stream/<name>/..., and group is the consumer group. A stream has no
	// consumer group.
	Consume(filter, group string) error
	// Receive reports whether the client may receive a message published to topic.
	Receive(topic []byte) bool
}

// SharedRights is an optional interface for Rights that depend on the group of a shared
// subscription.
type SharedRights interface {
	// SubscribeShared is called instead of Subscribe for $share/<group>/<filter>.
	SubscribeShared(group, filter string, qos byte) (whole bool, err error)
}

// HistoryRights is an optional interface for Rights that can allow a client to read the message
// history. If a client's Rights do not implement it, the client cannot request a replay. The checks
// of HistoryRights apply in addition to those of Rights, and follow the same rules for blocking and
// concurrency.
type HistoryRights interface {
	// Rewind authorizes the filter of a subscription that requests a replay from history.
	Rewind(filter string) error
	// ReceivePast reports whether the client may receive a replayed message that was published to
	// topic.
	ReceivePast(topic []byte) bool
}

// RetainedAuthorCheck is an optional interface for an Access that can reauthorize the publisher of
// a stored message. A retained message is delivered only if its publisher is still allowed to
// publish it.
type RetainedAuthorCheck interface {
	// Author encodes the identity of an authenticated client as a string, which is stored with the
	// messages that the client publishes, or with its will message if will is true.
	Author(p *ClientIdentity, will bool) string
	// ReviewAuthor reports whether the author of a will message could still log in.
	ReviewAuthor(author string) bool
	// StillMay reports whether author is currently allowed to publish the message. Like the methods
	// of Rights, it must not block and must be safe for concurrent use.
	StillMay(author string, topic []byte, qos byte, retain bool) bool
}

// SessionOwnerCheck is an optional interface for an Access that lets a client replace the session
// of another user although it holds undelivered messages. Its methods must not block, and must be
// safe for concurrent use.
type SessionOwnerCheck interface {
	// IsUserGone reports whether the last client of a session could no longer resume it.
	IsUserGone(owner *ClientIdentity) bool
	// IsBoundToClientID reports whether the client ID of p is reserved for p, and not for the user
	// named rival.
	IsBoundToClientID(p *ClientIdentity, rival string) bool
}

// RightsRestorer is an optional interface for an Access whose rights outlive a restart. Rights that
// have a method Encode() string are stored with their session.
type RightsRestorer interface {
	// RestoreRights decodes stored rights. It returns nil if they no longer apply.
	RestoreRights(encoded string) *access.StoredRights
	// ImportedRights returns the encoded rights for a session from another broker, or "".
	ImportedRights(p *ClientIdentity) string
}

// CachingAccess is an optional interface for an Access that can authenticate some clients
// immediately, from memory.
type CachingAccess interface {
	// Recall is the fast path of Connect. It runs on the event loop and must return within
	// microseconds. If it cannot decide from memory, its known result is false and it leaves p
	// unchanged.
	//
	// If the client is anonymous and has nil rights, the broker reuses p for another client. Recall
	// must therefore not keep a reference to p or p.Remote for such a client.
	Recall(p *ClientIdentity, password []byte) (r Rights, known bool, err error)
}

// EnhancedAuthAccess is an optional interface for an Access that supports enhanced authentication
// (MQTT 5.0, section 4.12). For clients that use enhanced authentication, the broker calls this
// interface instead of Connect.
type EnhancedAuthAccess interface {
	// Prove starts an authentication exchange with the named method. It returns an error if the
	// method is not supported. A successful exchange fills in p.
	Prove(p *ClientIdentity, method string) (session.Mechanism, error)
	// Proven returns the rights of a client after a successful exchange, or a *mqtt.Error that
	// refuses it. Nil rights allow everything.
	Proven(p *ClientIdentity) (Rights, error)
}
