package node

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/mqtt"
)

var errNoForwardedRights = errors.New("the Access passed to WithAccess must implement millrace.ClusterAccess when cluster.address is set, so that this node can authorize clients that were authenticated on other nodes")

// externalAccess combines the configured authentication and ACL with those of an embedding program.
// Both must accept a client and allow each operation. The program is not consulted for listeners
// that skip authentication.
//
// externalAccess does not implement broker.EnhancedAuthAccess. It would have to call the program's
// Connect method at the end of the built-in SCRAM exchange. That exchange completes on an event
// loop, where Connect must not run.
type externalAccess struct {
	builtin   defaultAccess
	program   broker.Access
	forwarded func(*broker.ClientIdentity) (broker.Rights, error) // may be nil on a standalone node
}

// Connect implements broker.Access.
func (a *externalAccess) Connect(ctx context.Context, p *broker.ClientIdentity, password []byte) (broker.Rights, error) {
	err := a.builtin.LoginExternal(ctx, p, password, func() (err error) {
		p.ExternalRights, err = a.program.Connect(ctx, p, password)
		return err
	})
	if err == nil {
		err = a.builtin.AssignTenant(p)
	}
	if err != nil {
		return nil, err
	}
	return a.Review(p)
}

// Recall implements broker.CachingAccess. It accepts the clients of listeners that skip
// authentication, so the broker never calls Connect for those clients.
func (a *externalAccess) Recall(p *broker.ClientIdentity, _ []byte) (r broker.Rights, known bool, err error) {
	return a.builtin.skipLogin(p)
}

// Review implements broker.RightsRechecker. It rechecks only the built-in authentication and ACL.
// The rights that the embedding program granted stay in effect.
func (a *externalAccess) Review(p *broker.ClientIdentity) (broker.Rights, error) {
	r, err := a.builtin.Review(p)
	return withExternalRights(r, p), err
}

// Encode implements broker.IdentityCodec.
func (a *externalAccess) Encode(p *broker.ClientIdentity) ([]byte, error) { return a.builtin.Encode(p) }

// Decode implements broker.IdentityCodec.
func (a *externalAccess) Decode(peer []byte) (*broker.ClientIdentity, error) {
	p, err := a.builtin.Decode(peer)
	if err == nil && !p.IsExempt() {
		p.ExternalRights, err = a.forwarded(p)
	}
	return p, err
}

// Author implements broker.RetainedAuthorCheck.
func (a *externalAccess) Author(p *broker.ClientIdentity, will bool) string {
	return a.builtin.Author(p, will)
}

// ReviewAuthor implements broker.RetainedAuthorCheck.
func (a *externalAccess) ReviewAuthor(author string) bool { return a.builtin.ReviewAuthor(author) }

// StillMay implements broker.RetainedAuthorCheck. It checks only the ACL rules. The author that is
// stored with a retained message is not enough to determine the rights that the embedding program
// would grant.
func (a *externalAccess) StillMay(author string, topic []byte, qos byte, retain bool) bool {
	return a.builtin.StillMay(author, topic, qos, retain)
}

// IsUserGone implements broker.SessionOwnerCheck.
func (a *externalAccess) IsUserGone(owner *broker.ClientIdentity) bool {
	return a.builtin.IsUserGone(owner)
}

// IsBoundToClientID implements broker.SessionOwnerCheck.
func (a *externalAccess) IsBoundToClientID(p *broker.ClientIdentity, rival string) bool {
	return a.builtin.IsBoundToClientID(p, rival)
}

// withExternalRights restricts acl by the rights that the embedding program granted to p. A nil
// Rights value allows everything.
func withExternalRights(acl broker.Rights, p *broker.ClientIdentity) broker.Rights {
	external, _ := p.ExternalRights.(broker.Rights)
	switch {
	case external == nil:
		return acl
	case acl == nil:
		return external
	}
	return combinedRights{acl, external}
}

// combinedRights allows an operation only if all of its elements do.
type combinedRights []broker.Rights

// Sources returns the built-in rights if they depend on external sources, or nil.
func (c combinedRights) Sources() *access.SourceRights {
	sources, _ := c[0].(*access.SourceRights)
	return sources
}

func (c combinedRights) Publish(topic []byte, qos byte, retain bool) error {
	return c.firstError(func(r broker.Rights) error { return r.Publish(topic, qos, retain) })
}

func (c combinedRights) Subscribe(filter string, qos byte) (whole bool, err error) {
	return c.subscribe(func(r broker.Rights) (bool, error) { return r.Subscribe(filter, qos) })
}

func (c combinedRights) SubscribeShared(group, filter string, qos byte) (whole bool, err error) {
	return c.subscribe(func(r broker.Rights) (bool, error) {
		if shared, ok := r.(broker.SharedRights); ok {
			return shared.SubscribeShared(group, filter, qos)
		}
		return r.Subscribe(filter, qos)
	})
}

func (c combinedRights) Consume(filter, group string) error {
	return c.firstError(func(r broker.Rights) error { return r.Consume(filter, group) })
}

func (c combinedRights) Receive(topic []byte) bool {
	for _, r := range c {
		if !r.Receive(topic) {
			return false
		}
	}
	return true
}

func (c combinedRights) KeepsQueued(topic []byte) bool {
	return !slices.ContainsFunc(c, func(r broker.Rights) bool { return !broker.KeepsQueued(r, topic) })
}

func (c combinedRights) Rewind(filter string) error {
	return c.firstError(func(r broker.Rights) error {
		if history, ok := r.(broker.HistoryRights); ok {
			return history.Rewind(filter)
		}
		return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the client's permissions do not include the message history"}
	})
}

func (c combinedRights) ReceivePast(topic []byte) bool {
	for _, r := range c {
		if history, ok := r.(broker.HistoryRights); !ok || !history.ReceivePast(topic) {
			return false
		}
	}
	return true
}

func (c combinedRights) firstError(check func(broker.Rights) error) error {
	for _, r := range c {
		if err := check(r); err != nil {
			return err
		}
	}
	return nil
}

func (c combinedRights) subscribe(check func(broker.Rights) (bool, error)) (whole bool, err error) {
	whole = true
	for _, r := range c {
		all, err := check(r)
		if err != nil {
			return false, err
		}
		whole = whole && all
	}
	return whole, nil
}
