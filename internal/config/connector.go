package config

import (
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
)

// A ConnectorRoute is an item of Connector.Out or In: what fits the filter is published at the
// other side as the topic says.
type ConnectorRoute struct {
	Filter string
	Topic  string // with the same wildcards in the same order, or one of Kafka's
}

// queuePrefix is what the address of a queue begins with.
const queuePrefix = "$queue/"

// Queue is the name of the durable queue whose messages the route is for; "": for ordinary topics.
func (r *ConnectorRoute) Queue() string {
	rest, named := strings.CutPrefix(r.Filter, queuePrefix)
	if !named {
		return ""
	}
	name, _, _ := strings.Cut(rest, "/")
	return name
}

// whole has a route for $queue/NAME be for all that the queue has, whatever stands behind its name.
func (r *ConnectorRoute) whole() {
	if strings.HasPrefix(r.Filter, queuePrefix) && !strings.Contains(r.Filter[len(queuePrefix):], "/") {
		if r.Topic == r.Filter {
			r.Topic += "/#"
		}
		r.Filter += "/#"
	}
}

// Routes reads a Connector.Out.
func Routes(out []string, kafka bool) ([]ConnectorRoute, error) {
	if kafka {
		return routes(out, (*ConnectorRoute).intoKafka)
	}
	return routes(out, (*ConnectorRoute).out)
}

// Sources reads a Connector.In.
func Sources(in []string, kafka bool) ([]ConnectorRoute, error) {
	if kafka {
		return routes(in, (*ConnectorRoute).fromKafka)
	}
	return routes(in, (*ConnectorRoute).in)
}

func routes(list []string, check func(*ConnectorRoute) error) (all []ConnectorRoute, err error) {
	for _, text := range list {
		filter, name, mapped := strings.Cut(text, "->")
		r := ConnectorRoute{strings.TrimSpace(filter), strings.TrimSpace(name)}
		if !mapped {
			r.Topic = r.Filter
		}
		if err := check(&r); err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
		all = append(all, r)
	}
	return all, nil
}

func (r *ConnectorRoute) intoKafka() error {
	r.whole()
	if _, err := wildcards(r.Filter); err != nil {
		return err
	}
	if badQueueName(r.Topic) != "" {
		return errors.New("a topic of Kafka is missing: write FILTER -> TOPIC, of A-Z a-z 0-9 . _ -")
	}
	return nil
}

// fromKafka checks TOPIC -> TOPIC, of which the second one may have %{key} in it.
func (r *ConnectorRoute) fromKafka() error {
	switch {
	case badQueueName(r.Filter) != "":
		return errors.New("a topic of Kafka is missing: write KAFKAS-TOPIC -> TOPIC")
	case strings.ContainsAny(r.Topic, "+#") || r.Topic == "" || r.Topic[0] == '$':
		return errors.New("write the topic that records are published to; %{key} in it is the key of the record")
	}
	return nil
}

func (r *ConnectorRoute) out() error {
	r.whole()
	err := r.between()
	switch {
	case err != nil && r.Queue() != "" && !strings.ContainsAny(r.Topic, "+#"):
		err = fmt.Errorf("messages of a queue have levels behind its name: write %s -> %s/#", r.Filter, r.Topic)
	case err != nil:
	case strings.HasPrefix(r.Filter, queuePrefix):
		if reason := badQueueName(r.Queue()); reason != "" {
			err = errors.New(reason)
		}
	case r.Filter[0] == '$':
		err = errors.New("what begins with $ is this broker's own, and stays here, but for queues: $queue/NAME")
	}
	return err
}

func (r *ConnectorRoute) in() error {
	err := r.between()
	switch {
	case err != nil:
	case strings.HasPrefix(r.Filter, "$share/"):
		err = errors.New("a connector receives alone: leave out $share and the group")
	case r.Topic[0] == '$':
		err = errors.New("what begins with $ is the broker's own: write FILTER -> TOPIC with another topic")
	}
	return err
}

// between checks the two sides against each other.
func (r *ConnectorRoute) between() error {
	from, err := wildcards(r.Filter)
	if err != nil {
		return err
	}
	to, err := wildcards(r.Topic)
	if err == nil && !slices.Equal(from, to) {
		err = errors.New("the same wildcards must stand on both sides")
	}
	return err
}

// wildcards gives those of a filter, in order.
func wildcards(filter string) (list []string, err error) {
	if filter == "" {
		return nil, errors.New("a filter is missing")
	}
	levels := strings.Split(filter, "/")
	for i, l := range levels {
		switch {
		case l == "+" || l == "#" && i == len(levels)-1:
			list = append(list, l)
		case l == "#":
			return nil, fmt.Errorf("in %s # is not the last level", filter)
		case strings.ContainsAny(l, "+#"):
			return nil, fmt.Errorf("in %s a wildcard is not alone in its level", filter)
		}
	}
	return list, nil
}

// GoesRound gives an item of Out whose messages would come in again by In, and then go out once
// more; "" if there is none. MQTT 5.0 carries where a message has been, which ends that; 3.1.1 has
// no place for it.
func (c *Connector) GoesRound() string {
	out, _ := Routes(c.Out, c.Kafka()) // others find what is wrong with them
	in, _ := Sources(c.In, c.Kafka())
	for _, i := range in {
		for at, o := range out {
			again := func(next ConnectorRoute) bool { return meet(i.Topic, next.Filter) }
			if meet(o.Topic, i.Filter) && slices.ContainsFunc(out, again) {
				return c.Out[at]
			}
		}
	}
	return ""
}

// returns gives an item of In that reads the topic of Kafka which Out writes; "" if there is none.
func (c *Connector) returns() string {
	out, _ := Routes(c.Out, true)
	in, _ := Sources(c.In, true)
	for at, i := range in {
		if c.Kafka() && slices.ContainsFunc(out, func(o ConnectorRoute) bool { return o.Topic == i.Filter }) {
			return c.In[at]
		}
	}
	return ""
}

// meet tells whether a topic may fit both filters.
func meet(a, b string) bool {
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

// Webhook tells whether messages go by HTTP.
func (c *Connector) Webhook() bool {
	return strings.HasPrefix(c.URL, "http://") || strings.HasPrefix(c.URL, "https://")
}

// broker tells whether the other side is a broker of MQTT.
func (c *Connector) broker() bool { return !c.Webhook() && !c.Kafka() && c.Program() == "" }

// Program is the path of the program that gets the messages; "": none does.
func (c *Connector) Program() string {
	path, ok := strings.CutPrefix(c.URL, "exec://")
	if !ok {
		return ""
	}
	return path
}

// Kafka tells whether messages go to Kafka.
func (c *Connector) Kafka() bool {
	return strings.HasPrefix(c.URL, "kafka://") || strings.HasPrefix(c.URL, "kafkas://")
}

// Seeds are the brokers that the URL of a Kafka names.
func (c *Connector) Seeds() (list []string) {
	_, hosts, _ := strings.Cut(c.URL, "://")
	for host := range strings.SplitSeq(hosts, ",") {
		if host = strings.TrimSpace(host); !strings.Contains(host, ":") {
			host += ":9092"
		}
		list = append(list, host)
	}
	return list
}

// schemes are those of a connector's URL, each with that over TLS.
var schemes = []string{"mqtt", "mqtts", "ws", "wss", "http", "https", "kafka", "kafkas", "exec"}

// checkConnectors finds settings that do not fit the kind of a connector.
func (c *Config) checkConnectors(ps *errorCollector) {
	for _, name := range entryNames(reflect.ValueOf(c.Connectors)) {
		k, key := c.Connectors[name], "connectors."+name
		if reason := badName("a connector", name); reason != "" {
			ps.with(key, reason)
		}
		checkBounds(ps, key, reflect.ValueOf(k))
		k.check(ps, key)
	}
}

func (c *Connector) check(ps *errorCollector, key string) {
	if _, err := Routes(c.Out, c.Kafka()); err != nil {
		ps.with(key+".out", err.Error())
	} else if len(c.Out)+len(c.In) == 0 {
		ps.with(key+".out", "no value, nor has in one: nothing would be sent; # stands for everything")
	}
	if _, err := Sources(c.In, c.Kafka()); err != nil {
		ps.with(key+".in", err.Error())
	} else if len(c.In) > 0 && !c.broker() && !c.Kafka() {
		ps.with(key+".in", "only for other brokers and Kafka: nothing comes in from elsewhere")
	} else if item := c.returns(); item != "" {
		ps.with(key+".in", fmt.Sprintf("%q has what this connector sends there, and would come in and go out for ever: take another topic of Kafka", item))
	} else if item := c.GoesRound(); item != "" && c.Version == "3.1.1" {
		ps.with(key+".in", fmt.Sprintf("what %q sends would come in and go out again for ever, as 3.1.1 does not carry where it has been: "+
			"leave out version, or give one direction a prefix of its own", item))
	}
	first, _, _ := strings.Cut(c.URL, ",") // of Kafka's brokers
	u, err := url.Parse(first)
	switch {
	case c.URL == "":
		ps.with(key+".url", "no value: write where messages go, like mqtts://broker.example.com")
		return
	case c.Program() != "":
		if !filepath.IsAbs(c.Program()) {
			ps.with(key+".url", "write the whole path of the program: exec:///usr/local/bin/store")
		}
	case err != nil || u.Host == "":
		ps.with(key+".url", fmt.Sprintf("%q is no URL with a host, like mqtts://broker.example.com", c.URL))
		return
	case u.User != nil:
		ps.with(key+".url", "it has a user or a password: those belong into username and password_file")
	case !slices.Contains(schemes, u.Scheme):
		text := u.Scheme + " is no kind of connector"
		if near := nearestOf(u.Scheme, schemes); near != "" {
			text += "; nearest: " + near
		}
		ps.with(key+".url", text)
		return
	}
	if secure := slices.Contains([]string{"mqtts", "wss", "https", "kafkas"}, u.Scheme); !secure && c.TLS != (ConnectorTLS{}) {
		ps.with(key+".tls", fmt.Sprintf("only for mqtts, wss, https and kafkas, not for %s", u.Scheme))
	}
	if (c.TLS.Cert == "") != (c.TLS.Key == "") {
		ps.with(key+".tls", "cert and key are wanted, both or none")
	}
	for setting, given := range map[string]bool{
		"username": c.Username != "", "password_file": c.PasswordFile != "", "client_id": c.ClientID != "", "version": c.Version != "5",
	} {
		if given && (c.Webhook() || c.Program() != "") {
			ps.with(key+"."+setting, "only for other brokers")
		}
	}
	if c.Kafka() && (c.ClientID != "" || c.Version != "5") {
		ps.with(key, "client_id and version are only for other brokers of MQTT")
	}
	if _, err := ParsePartitionKey(c.PartitionKey); err != nil {
		ps.with(key+".partition_key", err.Error())
	}
	if strings.Contains(c.URL, ",") && !c.Kafka() {
		ps.with(key+".url", "only Kafka has several addresses")
	}
	if c.ExactlyOnce && c.Webhook() {
		ps.with(key+".exactly_once", "a webhook cannot: its receiver tells repeats by the header webhook-id")
	} else if c.ExactlyOnce && c.Program() != "" {
		ps.with(key+".exactly_once", "a program cannot: it tells repeats by the identifier that a message has")
	} else if c.ExactlyOnce && c.Kafka() && len(c.In) > 0 {
		ps.with(key+".exactly_once", "what comes in from Kafka may come twice: give in a connector of its own, without exactly_once")
	}
	if c.SecretFile != "" && !c.Webhook() {
		ps.with(key+".secret_file", "only for webhooks: a broker has password_file")
	}
	if c.PasswordFile != "" && c.Username == "" {
		ps.with(key+".username", "no value, and there is a password_file")
	}
}
