package connector

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// receivesForTenants reports whether an inbound route leads into a tenant.
func (c *connector) receivesForTenants() bool {
	return slices.ContainsFunc(c.In, func(r config.ConnectorRoute) bool { return tenant.IsGlobal(r.Topic) })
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
