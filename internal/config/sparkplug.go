package config

import (
	"fmt"
	"slices"
	"strings"
)

// The filters of all Sparkplug B birth certificates, without a tenant's prefix.
const (
	nodeBirthFilter   = "spBv1.0/+/NBIRTH/+"
	deviceBirthFilter = "spBv1.0/+/DBIRTH/+/+"
)

// IsBirthFilter reports whether filter has the form of a result of Connector.BirthFilters.
func IsBirthFilter(filter string) bool {
	return strings.HasSuffix(filter, nodeBirthFilter) || strings.HasSuffix(filter, deviceBirthFilter)
}

// DecodesSparkplug reports whether the route's expressions read Sparkplug B payloads.
func (r *ConnectorRoute) DecodesSparkplug() bool {
	return r.Transform != nil && r.Transform.Program.UsesSparkplug()
}

// sparkplugPrefix returns the levels of the route's filter that precede the Sparkplug B namespace:
// none, or those that select tenants. ok is false if the filter matches no Sparkplug B topic.
func (r *ConnectorRoute) sparkplugPrefix() (prefix string, ok bool) {
	if rest, inTenant := strings.CutPrefix(r.Filter, "$tenants/"); inTenant {
		name, _, _ := strings.Cut(rest, "/")
		prefix = "$tenants/" + strings.Replace(name, "#", "+", 1) + "/"
	}
	return prefix, FiltersOverlap(r.Filter, prefix+"spBv1.0/+/+/+") || FiltersOverlap(r.Filter, prefix+"spBv1.0/+/+/+/+")
}

// BirthFilters returns the filters of the Sparkplug B birth certificates that the connector's queue
// must capture to resolve aliases. They cover all groups and edge nodes, so that a change to a
// route misses no certificate.
func (c *Connector) BirthFilters() (filters []string) {
	for _, r := range c.OutRoutes() {
		if prefix, _ := r.sparkplugPrefix(); r.DecodesSparkplug() && !slices.Contains(filters, prefix+nodeBirthFilter) {
			filters = append(filters, prefix+nodeBirthFilter, prefix+deviceBirthFilter)
		}
	}
	return filters
}

// checkSparkplug verifies that each birth certificate reaches the partition that has the data of
// its edge node.
func (c *Connector) checkSparkplug(ps *errorCollector, key string) {
	by, _ := ParsePartitionKey(c.PartitionKey)
	for _, filter := range c.BirthFilters() {
		group := strings.Count(filter[:strings.LastIndex(filter, "spBv1.0")], "/") + 2
		// With tenants, level 2 is the tenant.
		if c.Partitions > 1 && by.Level != 2 && by.Level != group && by.Level != group+2 {
			ps.add(key+".partitions", fmt.Sprintf("a Sparkplug B birth certificate must be in the same partition as the data that follows it; "+
				"set 'partition_key: level:%d' to partition by edge node, or use one partition", group+2))
			return
		}
		if c.Overflow == "reject" {
			ps.add(key+".overflow", "Sparkplug B publishes at QoS 0, which cannot be rejected, so a full backlog would discard birth certificates; use auto or drop_oldest")
			return
		}
	}
}
