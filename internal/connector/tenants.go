package connector

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// A route belongs to the tenant that it names. Its messages are confined and translated like those
// of the tenant's clients. See docs/design/tenants.md.

var dollar = []byte{'$'}

// checkLocalTopic returns an error if a publisher's levels or a record's key take a message out of
// the namespace of its route. The parameters are those of tenant.CheckSubstitution.
func checkLocalTopic(pattern, source, result string) error {
	if strings.HasPrefix(result, "$") && pattern[0] != '$' {
		return fmt.Errorf("the route maps the message to the topic %.100q, but a wildcard cannot produce a topic that begins with $", result)
	}
	return tenant.CheckSubstitution(pattern, source, result)
}

// confine checks b.topic, the local topic for the remote one, and translates the Response Topic in
// b.props.
func (b *inboundBridge) confine(remote []byte) (err error) {
	if bytes.HasPrefix(b.topic, dollar) {
		err = tenant.CheckSubstitution(findRoute(b.c.receives, remote).Topic, string(remote), string(b.topic))
		if err != nil {
			return err
		}
	}
	b.props, err = tenant.MoveResponseTopic(b.props, tenant.OfTopic(remote), tenant.OfTopic(b.topic))
	return err
}

// confine checks the remote topic of m, and translates the Response Topic in b.props.
func (b *brokerSink) confine(m *outgoingMessage) (err error) {
	if !bytes.HasPrefix(m.from, dollar) && !bytes.HasPrefix(m.topic, dollar) {
		return nil
	}
	route := m.route
	if route == nil {
		route = findRoute(b.w.from.routes, m.from)
	}
	err = tenant.CheckSubstitution(route.Topic, string(m.from), string(m.topic))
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

// receivesForTenants reports whether an inbound route leads into a tenant.
func (c *connector) receivesForTenants() bool {
	return slices.ContainsFunc(c.in, func(r config.ConnectorRoute) bool { return tenant.IsGlobal(r.Topic) })
}

// OmittedTenantsNote explains why a connector with a route for # or +/# sends no tenant's messages.
const OmittedTenantsNote = "the filter # does not match the topics of tenants; to send those too, add a route for $tenants/#"

// OmitsTenants reports whether a connector has a route for all topics, but none for any tenant.
func OmitsTenants(o *config.Connector) bool {
	routes := o.OutRoutes()
	isForAll := func(r config.ConnectorRoute) bool { return r.Filter == "#" || r.Filter == "+/#" }
	isForTenants := func(r config.ConnectorRoute) bool { return tenant.IsGlobal(r.Filter) }
	return slices.ContainsFunc(routes, isForAll) && !slices.ContainsFunc(routes, isForTenants)
}
