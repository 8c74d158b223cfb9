package broker

import (
	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// AuthorizeRetainedRead returns a function that reports whether a client would receive a retained
// message after subscribing to the local filter, or the error that would refuse that subscription.
// granted may be nil, as a result of Access.Connect.
func (ac *AccessControl) AuthorizeRetainedRead(who *ClientIdentity, granted Rights, filter string) (mayRead func(*message.Message) bool, err error) {
	isOutside, whole := isOutsideTenants(who), true
	if isOutside && tenant.IsGlobal(filter) {
		return nil, access.ErrOutsideTenants
	}
	for qos := byte(0); granted != nil && qos <= 2; qos++ { // a rule may allow only one QoS
		if whole, err = granted.Subscribe(filter, qos); err == nil {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	return func(m *message.Message) bool {
		isHidden := isOutside && tenant.IsGlobal(m.Topic)
		return !isHidden && (whole || granted.Receive(who.Tenant.LocalTopic(m.Topic))) && ac.IsStillAuthorized(m)
	}, nil
}
