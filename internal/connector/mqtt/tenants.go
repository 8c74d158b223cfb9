package mqtt

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// A route belongs to the tenant that it names. Its messages are confined and translated like those
// of the tenant's clients. See docs/design/tenants.md.

var dollar = []byte{'$'}

// confine checks b.topic, the local topic for the remote one, and translates the Response Topic in
// b.props.
func (b *inboundBridge) confine(remote []byte) (err error) {
	if bytes.HasPrefix(b.topic, dollar) {
		err = tenant.CheckSubstitution(driver.FindRoute(b.c.receives, remote).Topic, string(remote), string(b.topic))
		if err != nil {
			return err
		}
	}
	b.props, err = tenant.MoveResponseTopic(b.props, tenant.OfTopic(remote), tenant.OfTopic(b.topic))
	return err
}

// confine checks the remote topic of m, and translates the Response Topic in b.props.
func (b *brokerSink) confine(m *driver.Outgoing) (err error) {
	if !bytes.HasPrefix(m.From, dollar) && !bytes.HasPrefix(m.Topic, dollar) {
		return nil
	}
	route := b.w.RouteOf(m)
	err = tenant.CheckSubstitution(route.Topic, string(m.From), string(m.Topic))
	if err != nil {
		return err
	}
	// A route for all tenants names none, and keeps global names like a backend.
	from, to := tenant.OfTopic([]byte(route.Filter)), tenant.OfTopic([]byte(route.Topic))
	if from != to {
		b.props, err = tenant.MoveResponseTopic(b.props, from, to)
	}
	return err
}
