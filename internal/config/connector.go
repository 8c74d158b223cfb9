package config

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/net/http/httpguts"
)

// A ConnectorRoute is a parsed item of Connector.Out or Connector.In. Source messages that match
// Filter are published to Topic at the destination.
type ConnectorRoute struct {
	Filter string
	// Topic is the destination. An MQTT topic has the same wildcards as Filter, in the same order.
	// Depending on the connector type, Topic can instead name a Kafka topic, a PostgreSQL table or
	// an InfluxDB measurement.
	Topic string
	// Else is the topic, in the form of Topic, for the messages that Transform filters out or fails
	// on. Only a local route can have one. If it is empty, later routes or the dead-letter queue
	// get those messages.
	Else string
	// Retain, if not nil, replaces the retain flag of the messages that a local route publishes to
	// Topic.
	Retain *bool
	// Transform is nil if the route forwards all of its messages unchanged.
	Transform *RouteTransform
}

// isConditional reports whether the route's expressions can filter out a message.
func (r *ConnectorRoute) isConditional() bool {
	return r.Transform != nil && (r.Transform.Where != "" || r.Transform.Each != "")
}

// queuePrefix is the topic prefix of durable queues.
const queuePrefix = "$queue/"

// Queue returns the name of the durable queue that the route reads from, or "" if it reads ordinary
// topics.
func (r *ConnectorRoute) Queue() string {
	rest, named := strings.CutPrefix(r.Filter, queuePrefix)
	if !named {
		return ""
	}
	name, _, _ := strings.Cut(rest, "/")
	return name
}

// expandQueueFilter rewrites the filter $queue/NAME to $queue/NAME/#, so that the route matches
// every message in the queue, whatever topic levels follow the name.
func (r *ConnectorRoute) expandQueueFilter() {
	if strings.HasPrefix(r.Filter, queuePrefix) && !strings.Contains(r.Filter[len(queuePrefix):], "/") {
		if r.Topic == r.Filter {
			r.Topic += "/#"
		}
		r.Filter += "/#"
	}
}

// ParseInRoutes parses and validates the items of Connector.In. kafka specifies whether the source
// is Kafka.
func ParseInRoutes(in []string, kafka bool) ([]ConnectorRoute, error) {
	if kafka {
		return parseRoutes(in, (*ConnectorRoute).checkKafkaIn)
	}
	return parseRoutes(in, (*ConnectorRoute).checkIn)
}

// splitRoute splits a route of the form FILTER or FILTER -> TOPIC.
func splitRoute(text string) ConnectorRoute {
	filter, name, mapped := strings.Cut(text, "->")
	if !mapped {
		name = filter
	}
	return ConnectorRoute{Filter: strings.TrimSpace(filter), Topic: strings.TrimSpace(name)}
}

func parseRoutes(list []string, check func(*ConnectorRoute) error) (all []ConnectorRoute, err error) {
	for _, text := range list {
		r := splitRoute(text)
		if err := check(&r); err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
		all = append(all, r)
	}
	return all, nil
}

func (r *ConnectorRoute) checkKafkaOut() error {
	r.expandQueueFilter()
	if _, err := wildcards(r.Filter); err != nil {
		return err
	}
	if localNameProblem(r.Topic) != "" {
		return errors.New("missing or invalid Kafka topic; use FILTER -> KAFKA-TOPIC, with a topic name made of A-Z a-z 0-9 . _ -")
	}
	return nil
}

// checkKafkaIn validates a route of the form KAFKA-TOPIC -> MQTT-TOPIC. The MQTT topic may contain
// %{key}.
func (r *ConnectorRoute) checkKafkaIn() error {
	switch {
	case localNameProblem(r.Filter) != "":
		return errors.New("missing or invalid Kafka topic; use KAFKA-TOPIC -> MQTT-TOPIC")
	case strings.ContainsAny(r.Topic, "+#") || r.Topic == "" || r.Topic[0] == '$' && !strings.HasPrefix(r.Topic, "$tenants/"):
		return errors.New("the destination must be an MQTT topic that has no wildcards and does not begin with $, except for $tenants/; use %{key} to insert the record key")
	case r.Topic[0] == '$' && strings.Contains(strings.Split(r.Topic, "/")[1], "%{key}"):
		return errors.New("a record's key cannot choose the tenant; name the tenant, as in $tenants/acme/%{key}")
	}
	return nil
}

func (r *ConnectorRoute) checkOut() error {
	r.expandQueueFilter()
	err := r.checkWildcards()
	switch {
	case err != nil && r.Queue() != "" && !strings.ContainsAny(r.Topic, "+#"):
		err = fmt.Errorf("the destination needs a wildcard when the source is a queue; use %s -> %s/#", r.Filter, r.Topic)
	case err != nil:
	case strings.HasPrefix(r.Filter, queuePrefix):
		if reason := queueNameProblem(r.Queue()); reason != "" {
			err = errors.New(reason)
		}
	case IsReservedTopic(r.Filter):
		err = errors.New("reserved topics such as $SYS cannot be forwarded; the only exception is a durable queue ($queue/NAME)")
	}
	return cmp.Or(err, checkTenantWildcard(r.Filter, r.Topic))
}

func (r *ConnectorRoute) checkIn() error {
	err := r.checkWildcards()
	switch {
	case err != nil:
	case strings.HasPrefix(r.Filter, "$share/"):
		err = errors.New("connectors do not support shared subscriptions; remove $share/GROUP/ from the filter")
	case IsReservedTopic(r.Topic):
		err = errors.New("a connector cannot publish to reserved topics such as $SYS; use FILTER -> TOPIC to map the messages to another topic")
	default:
		err = checkTenantWildcard(r.Filter, r.Topic)
	}
	return err
}

// checkWildcards verifies that the filter and the topic are valid and have the same wildcards in
// the same order.
func (r *ConnectorRoute) checkWildcards() error {
	from, err := wildcards(r.Filter)
	if err != nil {
		return err
	}
	to, err := wildcards(r.Topic)
	if err == nil && !slices.Equal(from, to) {
		err = errors.New("the source filter and the destination topic must have the same wildcards in the same order")
	}
	return err
}

// wildcards returns the wildcards of a topic filter, in order, or an error if the filter is
// invalid.
func wildcards(filter string) (list []string, err error) {
	if filter == "" {
		return nil, errors.New("the topic filter is empty")
	}
	levels := strings.Split(filter, "/")
	for i, l := range levels {
		switch {
		case l == "+" || l == "#" && i == len(levels)-1:
			list = append(list, l)
		case l == "#":
			return nil, fmt.Errorf("invalid filter %s: # must be the last level", filter)
		case strings.ContainsAny(l, "+#"):
			return nil, fmt.Errorf("invalid filter %s: a wildcard must occupy an entire level", filter)
		}
	}
	return list, nil
}

// LoopingRoute returns an item of c.Out whose messages would come back through c.In and be
// forwarded again, or "" if there is none. With MQTT 5.0, such a loop can be broken, because each
// message carries a list of the brokers that it has passed through. MQTT 3.1.1 cannot carry that
// list.
func (c *Connector) LoopingRoute() string {
	in, _ := ParseInRoutes(c.In, c.Kafka()) // Connector.check reports invalid routes
	out := c.OutRoutes()
	if len(out) < len(c.Out) {
		return ""
	}
	for _, i := range in {
		for at, o := range out {
			again := func(next ConnectorRoute) bool { return FiltersOverlap(i.Topic, next.Filter) }
			if FiltersOverlap(o.Topic, i.Filter) && slices.ContainsFunc(out, again) {
				return c.Out[at]
			}
		}
	}
	return ""
}

// kafkaLoopingRoute returns an inbound route whose Kafka topic is also the destination of an
// outbound route, or "" if there is none.
func (c *Connector) kafkaLoopingRoute() string {
	out := c.OutRoutes()
	in, _ := ParseInRoutes(c.In, true)
	for at, i := range in {
		if c.Kafka() && slices.ContainsFunc(out, func(o ConnectorRoute) bool { return o.Topic == i.Filter }) {
			return c.In[at]
		}
	}
	return ""
}

// FiltersOverlap reports whether some topic matches both filters.
func FiltersOverlap(a, b string) bool {
	if strings.HasPrefix(a, "$") != strings.HasPrefix(b, "$") { // [MQTT-4.7.2-1]
		return false
	}
	x, y := strings.Split(a, "/"), strings.Split(b, "/")
	for i := 0; ; i++ {
		switch {
		case i < len(x) && x[i] == "#" || i < len(y) && y[i] == "#":
			return true
		case i == len(x) || i == len(y):
			return len(x) == len(y)
		case x[i] != "+" && y[i] != "+" && x[i] != y[i]:
			return false
		}
	}
}

// Seeds returns the Kafka bootstrap brokers in the URL, as HOST:PORT. The default port is 9092.
func (c *Connector) Seeds() (list []string) {
	_, hosts, _ := strings.Cut(string(c.URL), "://")
	for host := range strings.SplitSeq(hosts, ",") {
		host = strings.TrimSpace(host)
		if !strings.Contains(host, ":") {
			host += ":9092"
		}
		list = append(list, host)
	}
	return list
}

// checkConnectors validates the name and settings of each connector.
func (c *Config) checkConnectors(ps *errorCollector) {
	for _, name := range entryNames(reflect.ValueOf(c.Connectors)) {
		k, key := c.Connectors[name], "connectors."+name
		if reason := nameProblem("a connector", name); reason != "" {
			ps.add(key, reason)
		}
		checkBounds(ps, key, reflect.ValueOf(k))
		k.check(ps, key)
	}
	c.checkLocalLoops(ps)
}

func (c *Connector) check(ps *errorCollector, key string) {
	c.parseOut(ps, key+".out")
	if len(c.Out)+len(c.In) == 0 {
		ps.add(key+".out", "the connector has no routes; set 'out' or 'in', for example out: ['#'] to forward all topics")
	}
	if _, err := ParseInRoutes(c.In, c.Kafka()); err != nil {
		ps.add(key+".in", err.Error())
	} else if item := c.kafkaLoopingRoute(); item != "" {
		ps.add(key+".in", fmt.Sprintf("%q reads a Kafka topic that this connector also writes to, so messages would loop forever; use a different Kafka topic", item))
	} else if item := c.LoopingRoute(); item != "" && c.Version == "3.1.1" {
		ps.add(key+".in", fmt.Sprintf("messages sent by %q would come back and loop forever, because loop detection requires MQTT 5.0; "+
			"remove the 'version' setting, or use a separate topic prefix for one direction", item))
	}
	if !c.checkScheme(ps, key) {
		return
	}
	c.checkAgainstKind(ps, key)
	if (c.TLS.Cert == "") != (c.TLS.Key == "") {
		ps.add(key+".tls", "'cert' and 'key' must be set together")
	}
	c.checkSASL(ps, key)
	c.checkCompression(ps, key)
	c.checkFormat(ps, key)
	c.checkHeaders(ps, key)
	c.checkTopics(ps, key)
	c.checkSparkplug(ps, key)
	if _, err := ParsePartitionKey(c.PartitionKey); err != nil {
		ps.add(key+".partition_key", err.Error())
	}
	if c.ExactlyOnce && c.Kafka() && len(c.In) > 0 {
		ps.add(key+".exactly_once", "not supported for messages read from Kafka; move the `in` routes to a separate connector without exactly_once")
	}
	if c.ExactlyOnce && c.CleanSession {
		ps.add(key+".clean_session", "cannot be combined with exactly_once, which needs a persistent session; remove one of the two settings")
	}
	if c.PasswordFile != "" && c.Username == "" {
		ps.add(key+".username", "missing value; password_file requires a username")
	}
}

func (c *Connector) checkCompression(ps *errorCollector, key string) {
	if accepted := []string{"none", "gzip", "snappy", "lz4", "zstd"}; c.Compression != "" && !slices.Contains(accepted, c.Compression) {
		ps.add(key+".compression", fmt.Sprintf("%q is not valid (accepted: %s)", c.Compression, strings.Join(accepted, ", ")))
	}
}

// HasCompression reports whether a connector has that setting, which a node at feature level 0
// does not know.
func (d Document) HasCompression() bool {
	for key, value := range d {
		if strings.HasPrefix(key, "connectors.") && strings.HasSuffix(key, ".compression") && value != entryValue {
			return true
		}
	}
	return false
}

func (c *Connector) checkSASL(ps *errorCollector, key string) {
	if !slices.Contains([]string{"", "scram-sha-512", "scram-sha-256", "plain"}, c.SASLMechanism) {
		ps.add(key+".sasl_mechanism", fmt.Sprintf("%q is not valid (accepted: scram-sha-512, scram-sha-256, plain)", c.SASLMechanism))
	} else if c.Kafka() && c.SASLMechanism != "" && c.Username == "" {
		ps.add(key+".username", "missing value; sasl_mechanism requires a username")
	}
}

// SplitPair splits an item of the form "NAME: VALUE", as in Connector.Headers.
func SplitPair(item string) (name, value string) {
	name, value, _ = strings.Cut(item, ":")
	return strings.TrimSpace(name), strings.TrimSpace(value)
}

// checkHeaders validates the HTTP headers. Its errors do not quote values, which may be secret.
func (c *Connector) checkHeaders(ps *errorCollector, key string) {
	for i, item := range slices.Concat([]string(c.Headers), c.HeaderFiles) {
		at := key + ".headers"
		if i >= len(c.Headers) {
			at = key + ".header_files"
		}
		switch name, value := SplitPair(item); {
		case value == "" || !httpguts.ValidHeaderFieldName(name):
			ps.add(at, "each header needs a valid name and a value, as in {X-Site: north}")
		case !httpguts.ValidHeaderFieldValue(value):
			ps.add(at, "the value of "+name+" contains a line break or another control character")
		case strings.EqualFold(name, "Authorization") && c.Username != "":
			ps.add(at, "the 'username' setting also sets the Authorization header; remove either the header or 'username'")
		}
	}
}

// splitsInboundRoute reports whether a live_only filter overlaps an inbound route, and applies to
// no route.
func (c *Connector) splitsInboundRoute(filter string) bool {
	in, _ := ParseInRoutes(c.In, c.Kafka()) // Connector.check reports invalid routes
	overlaps := slices.ContainsFunc(in, func(r ConnectorRoute) bool { return FiltersOverlap(filter, r.Topic) })
	covers := slices.ContainsFunc(in, func(r ConnectorRoute) bool { return FilterCovers(filter, r.Topic) })
	isOutbound := slices.ContainsFunc(c.OutRoutes(), func(r ConnectorRoute) bool { return FiltersOverlap(filter, r.Filter) })
	return overlaps && !covers && !isOutbound
}

// checkTopics validates the live_only filters and the status topics.
func (c *Connector) checkTopics(ps *errorCollector, key string) {
	for _, filter := range c.LiveOnly {
		if _, err := wildcards(filter); err != nil {
			ps.add(key+".live_only", err.Error())
		} else if c.splitsInboundRoute(filter) {
			ps.add(key+".live_only", filter+" covers only part of an inbound route, and would have no effect; give those topics a route that overlaps no other")
		}
	}
	if strings.ContainsAny(c.StatusTopic, "+#") || IsReservedTopic(c.StatusTopic) {
		ps.add(key+".status_topic", "must be a topic without wildcards, and must not be a reserved topic such as $SYS")
	}
	if strings.ContainsFunc(c.StatusTopic+c.RemoteStatusTopic, unicode.IsControl) {
		ps.add(key, "'status_topic' and 'remote_status_topic' must not contain control characters")
	}
	if strings.ContainsAny(c.RemoteStatusTopic, "+#") {
		ps.add(key+".remote_status_topic", "must be a topic without wildcards")
	}
}

// IsReservedTopic reports whether a topic or filter belongs to the broker itself. It agrees with
// message.Reserved, which this package cannot import.
func IsReservedTopic(name string) bool {
	first, _, _ := strings.Cut(name, "/")
	return slices.Contains([]string{"$SYS", "$share", "$queue", "$stream", "$history", "$CONTROL"}, first)
}
