package millrace

import (
	"context"
	"crypto/x509"
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// WithAccess adds custom authentication and authorization. The node calls a.Connect for each
// CONNECT, and checks the client's operations against the [Rights] that it returns.
//
// The configuration still applies, also after a reload and when a cluster replicates it. A client
// must pass both the configured checks and the custom ones:
//
//   - If a password file, JWT, HTTP or certificate authentication is configured, it must accept the
//     client before a.Connect is called. Otherwise a.Connect alone authenticates clients, both
//     local and remote. The built-in SCRAM authentication is not available.
//   - An operation must be allowed by both the ACL rules (access.rules) and the Rights.
//   - ACL rules, quotas, "access.anonymous: false" and a listener's "login: required" use the
//     [Peer], including any changes that a.Connect has made to it.
//   - Certificates revoked in access.crl are refused.
//
// The custom Access is not consulted for listeners with "login: off", connectors, the admin API,
// [Node.Publish] and [Node.Subscribe]. In a cluster, the Access must implement [ClusterAccess], or
// [Start] returns an error.
func WithAccess(a Access) Option {
	if a == nil {
		return nodeOption(node.WithAccess(nil))
	}
	var forwarded func(*broker.ClientIdentity) (broker.Rights, error)
	if c, ok := a.(ClusterAccess); ok {
		forwarded = func(id *broker.ClientIdentity) (broker.Rights, error) {
			r, err := c.Rights(newPeer(id))
			return adaptRights(r), err
		}
	}
	return nodeOption(node.WithAccess(accessAdapter{a}), node.WithForwardedRights(forwarded))
}

// Access authenticates clients and determines their permissions. See [WithAccess]. It must be safe
// for concurrent use.
type Access interface {
	// Connect checks a client's credentials and returns its rights. Nil rights allow everything.
	// password is nil if the client sent none. Connect may modify p until it returns.
	//
	// Each call runs on its own goroutine and may block until ctx is done, which happens after five
	// seconds or when the client disconnects.
	//
	// To refuse the client, return an *mqtt.Error with a reason code such as
	// mqtt.BadUserNameOrPassword. To send it to another server, return a *Redirect. Any other error
	// means that authentication is temporarily unavailable: the node closes the connection without
	// a CONNACK, so that the client retries.
	Connect(ctx context.Context, p *Peer, password []byte) (Rights, error)
}

// ClusterAccess is an [Access] for the nodes of a cluster. A client's session may be served by a
// different node than the one that called Connect. The serving node receives the [Peer] but not the
// password. Use the same implementation on all nodes.
type ClusterAccess interface {
	Access

	// Rights returns the rights of a client that Connect has accepted on another node. p includes
	// the changes that Connect made, so Connect can pass data to Rights in p.Groups and
	// p.Attributes. An error closes the connection. Rights runs on an event loop and must not block
	// or call the node.
	Rights(p *Peer) (Rights, error)
}

// A Peer describes a connecting client to an [Access].
type Peer struct {
	// The node sets the following fields. It ignores any changes that Connect makes to them.

	Listener string       // a key of Config.Listeners, or InProcessListener
	Remote   net.Addr     // the client's address, as reported by the proxy if there is one
	Version  mqtt.Version // the MQTT version
	ClientID string       // the assigned identifier if the client sent none
	// Certificates is the verified client certificate chain, from the client's certificate to a
	// trusted CA, or nil. Do not modify it.
	Certificates []*x509.Certificate
	// Authenticated reports whether a configured authentication method has verified User. If so,
	// changing User or Groups is an error that closes the connection. Authenticated is meaningful
	// only in Connect.
	Authenticated bool

	// Connect may change the following fields.

	// User is the username that the client sent. Once Connect accepts the client, the node trusts
	// it for ACL rules, quotas and session ownership. Clear it to accept the client as anonymous.
	User       string
	Groups     []string          // matched by ACL rules and quotas
	Attributes map[string]string // available to ACL rules as %{name}; never nil
	// Expires is when the node disconnects the client. Zero means never. It cannot extend the
	// lifetime of a JWT. The disconnect is reported with the reason "access revoked".
	Expires time.Time
}

// Rights authorizes the operations of one client.
//
// The node calls these methods for every message, on its event loops and with locks held. They must
// return immediately, must not call the node, and must be safe for concurrent use.
//
// To deny an operation, return an error. If the client's MQTT version can report the denial, the
// client receives Not authorized (0x87). To send a different reason code and reason, return an
// [*mqtt.Error].
//
// An implementation can also implement [SharedRights] and [HistoryRights].
type Rights interface {
	// AuthorizePublish authorizes a message, including one for a queue ($queue/NAME). It is also
	// called for a will message, when the client connects and again when the will is due.
	//
	// Rights exist only in the memory of the node that serves the client. They are lost if that
	// node restarts or fails, or if the session moves to another node. A will that becomes due
	// after that is checked only against the ACL rules, without a second call to AuthorizePublish.
	AuthorizePublish(topic string, qos byte, retain bool) error

	// AuthorizeSubscribe authorizes a topic filter. For a shared subscription, filter has no
	// $share/GROUP/ prefix. If all is true, the client may receive every matching message.
	// Otherwise the node calls CanReceive for each one.
	AuthorizeSubscribe(filter string, qos byte) (all bool, err error)

	// AuthorizeConsume authorizes a subscription to a durable queue or a stream. filter starts with
	// $queue/NAME or $stream/NAME, and group is the consumer group of a queue subscription.
	AuthorizeConsume(filter, group string) error

	// CanReceive reports whether the client may receive a message published to topic. The node also
	// calls it for a session's queued messages when the session is resumed and after a reload. It
	// makes these calls even if AuthorizeSubscribe has allowed every matching message.
	CanReceive(topic string) bool
}

// SharedRights is an optional interface for [Rights] that depend on the group of a shared
// subscription.
type SharedRights interface {
	// AuthorizeSharedSubscribe is called instead of AuthorizeSubscribe for $share/GROUP/FILTER.
	AuthorizeSharedSubscribe(group, filter string, qos byte) (all bool, err error)
}

// HistoryRights is an optional interface for [Rights]. A client whose Rights do not implement it
// cannot replay the message history. Its checks apply in addition to those of Rights.
type HistoryRights interface {
	// AuthorizeReplay authorizes the filter of a subscription that requests a replay.
	AuthorizeReplay(filter string) error

	// CanReceiveReplayed reports whether the client may receive a replayed message.
	CanReceiveReplayed(topic string) bool
}

// A Redirect is an error from Access.Connect that sends the client to another server. MQTT 3.1.1
// clients receive Server unavailable instead.
type Redirect struct {
	// Reference is a space-separated list of servers, each as host or host:port.
	Reference string
	// Permanent selects Server moved (0x9D) instead of Use another server (0x9C).
	Permanent bool
}

// Error returns a message that names the other server.
func (r *Redirect) Error() string { return "redirected to " + r.Reference }

// A Mechanism is the server side of one MQTT 5.0 enhanced authentication exchange. See
// [WithMechanisms].
type Mechanism interface {
	// Step processes the client's authentication data and returns the response. The done result is
	// true once the client is authenticated. If it is false, the node waits for more data. An error
	// closes the connection, with Not authorized (0x87) unless it is an *mqtt.Error. data may be
	// nil and must not be retained. Step runs on an event loop and must not block.
	Step(data []byte) (response []byte, done bool, err error)
}

// WithMechanisms enables custom enhanced authentication (MQTT 5.0, section 4.12) in place of the
// built-in SCRAM. The open function starts an exchange for the named method, or returns an error if
// the method is not supported. It runs on an event loop and must not block.
//
// The exchange is an additional check for clients that request it. It runs after the configured
// authentication and the [Access], if any, have accepted the client.
func WithMechanisms(open func(method string) (Mechanism, error)) Option {
	if open == nil {
		return nodeOption(node.WithMechanisms(nil))
	}
	return nodeOption(node.WithMechanisms(func(method string) (session.Mechanism, error) { return open(method) }))
}

// accessAdapter implements broker.Access with an Access.
type accessAdapter struct{ access Access }

func (a accessAdapter) Connect(ctx context.Context, id *broker.ClientIdentity, password []byte) (broker.Rights, error) {
	p := newPeer(id)
	r, err := a.access.Connect(ctx, p, password)
	if to, ok := errors.AsType[*Redirect](err); ok {
		return nil, &session.Redirect{Reference: to.Reference, Permanent: to.Permanent}
	}
	if _, ok := errors.AsType[*mqtt.Error](err); ok {
		return nil, denial(err)
	}
	if err != nil {
		return nil, err
	}
	id.User, id.Groups, id.Attributes, id.Expires = p.User, slices.Clone(p.Groups), nil, p.Expires
	if len(p.Attributes) > 0 { // do not keep an empty map for each client
		id.Attributes = maps.Clone(p.Attributes)
	}
	return adaptRights(r), nil
}

func newPeer(id *broker.ClientIdentity) *Peer {
	p := &Peer{
		Listener: id.Listener, Remote: id.Remote, Version: id.Version, ClientID: id.ClientID,
		Authenticated: id.IsAuthenticated(),
		User:          id.User, Groups: slices.Clone(id.Groups), Attributes: map[string]string{}, Expires: id.Expires,
	}
	maps.Copy(p.Attributes, id.Attributes)
	if len(id.Chains) > 0 {
		p.Certificates = id.Chains[0]
	}
	return p
}

// rightsAdapter implements broker.Rights and its optional interfaces with a Rights.
type rightsAdapter struct{ rights Rights }

func adaptRights(r Rights) broker.Rights {
	if r == nil {
		return nil
	}
	return rightsAdapter{r}
}

func (a rightsAdapter) Publish(topic []byte, qos byte, retain bool) error {
	return denial(a.rights.AuthorizePublish(string(topic), qos, retain))
}

func (a rightsAdapter) Subscribe(filter string, qos byte) (bool, error) {
	all, err := a.rights.AuthorizeSubscribe(filter, qos)
	return all, denial(err)
}

func (a rightsAdapter) SubscribeShared(group, filter string, qos byte) (bool, error) {
	shared, ok := a.rights.(SharedRights)
	if !ok {
		return a.Subscribe(filter, qos)
	}
	all, err := shared.AuthorizeSharedSubscribe(group, filter, qos)
	return all, denial(err)
}

func (a rightsAdapter) Consume(filter, group string) error {
	return denial(a.rights.AuthorizeConsume(filter, group))
}

func (a rightsAdapter) Receive(topic []byte) bool { return a.rights.CanReceive(string(topic)) }

func (a rightsAdapter) Rewind(filter string) error {
	if history, ok := a.rights.(HistoryRights); ok {
		return denial(history.AuthorizeReplay(filter))
	}
	return errNotAuthorized
}

func (a rightsAdapter) ReceivePast(topic []byte) bool {
	history, ok := a.rights.(HistoryRights)
	return ok && history.CanReceiveReplayed(string(topic))
}

var errNotAuthorized = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "denied by the application"}

// denial converts a non-nil error to an *mqtt.Error with a failure code. If err is not an
// *mqtt.Error, its text is not sent to the client, because the text may be confidential.
func denial(err error) error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*mqtt.Error](err); ok && e.Code.IsError() {
		return e
	}
	return errNotAuthorized
}
