package driver

import (
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
)

// A message records the brokers and local routes that it has passed. See "Loop detection" in
// docs/design/connectors.md.

// MaxHops is the maximum number of brokers that a message may pass through.
const MaxHops = 8

// NewHopLimitError returns the reason to dead-letter a message that has reached MaxHops.
func NewHopLimitError(hops int) error {
	return fmt.Errorf("the message has passed through %d brokers, which indicates a loop; check the topic mappings of connectors and bridges", hops)
}

// HasBroker reports whether broker is in via, the list of brokers that a message has passed
// through.
func HasBroker(via [][]byte, broker string) bool {
	return slices.ContainsFunc(via, func(b []byte) bool { return string(b) == broker })
}

// ShortIdentity returns the prefix of a broker identity that is recorded in forwarded messages. It
// is long enough to distinguish brokers.
func ShortIdentity(identity string) string { return identity[:min(len(identity), 12)] }

// RouteID returns the value of message.RouteProperty for one of the connector's local routes. It is
// the same on all nodes of a cluster, and differs between clusters.
func (c *Instance) RouteID(r *config.ConnectorRoute) string {
	h := fnv.New64a()
	fmt.Fprintf(h, "%q %q %q %q", c.Self(), c.Name, r.Filter, r.Topic)
	return fmt.Sprintf("%016x", h.Sum64())
}
