package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Local reports whether the connector republishes messages on this broker.
func (c *Connector) Local() bool { return c.Kind() == KindLocal }

func (c *Connector) checkLocalURL(ps *errorCollector, key string) {
	if !strings.HasSuffix(string(c.URL), "://") {
		ps.add(key+".url", "local routes have no host or path; write url: local://")
	}
}

func (c *Connector) checkLocalRoute(r *ConnectorRoute) error {
	if r.Topic == r.Filter {
		return errors.New("a local route needs a destination other than its source; write 'FILTER -> TOPIC', or set 'to: TOPIC'")
	} else if err := r.checkSource(); err != nil {
		return err
	} else if err := checkLocalDestination(r.Filter, r.Topic); err != nil || r.Else == "" {
		return err
	} else if err := checkLocalDestination(r.Filter, r.Else); err != nil {
		return fmt.Errorf("else: %w", err)
	}
	return nil
}

// checkLocalDestination validates a topic to which a local route publishes the messages of filter.
// The broker checks the resulting topic of each message too.
func checkLocalDestination(filter, name string) error {
	if list, err := wildcards(name); err != nil {
		return err
	} else if len(list) > 0 && (&ConnectorRoute{Filter: filter, Topic: name}).checkWildcards() != nil {
		return errors.New("the destination must have no wildcards, or the same wildcards as the source filter in the same order")
	}
	switch first, _, _ := strings.Cut(name, "/"); {
	case first == "$queue":
		return errors.New("a local route cannot publish to a queue; publish to a topic, and add that topic to the queue's 'capture' setting")
	case IsReservedTopic(name) || first == "$events" || first == "$presence" || first == "$deliveries":
		return fmt.Errorf("only the broker can publish to %s; choose another destination", first)
	}
	return checkTenantWildcard(filter, name)
}

// checkTenantWildcard returns an error if a route lets a publisher choose the destination's tenant.
func checkTenantWildcard(filter, name string) error {
	if hasTenantWildcard(name) && !hasTenantWildcard(filter) {
		return errors.New("the publisher could choose the destination's tenant; name the tenant, or keep it as in '$tenants/+/a/# -> $tenants/+/b/#'")
	}
	return nil
}

// hasTenantWildcard reports whether the first wildcard of a filter stands for a tenant's name.
func hasTenantWildcard(filter string) bool {
	first, rest, _ := strings.Cut(filter, "/")
	return (first == "$tenants" || first == "$tenants-sys") && strings.IndexAny(rest, "+#") == 0
}

// checkLocalLoops reports the loops of local routes that the settings alone reveal. Loops that
// depend on payloads or on remote brokers are detected as messages pass; see message.RouteProperty.
func (c *Config) checkLocalLoops(ps *errorCollector) {
	f := c.newLoopFinder()
	for _, name := range f.names {
		k := c.Connectors[name]
		if !k.Local() {
			continue
		}
		for _, r := range f.routes[name] {
			if topics := f.follow([]string{strings.NewReplacer("+", "x", "#", "x").Replace(r.Filter)}, nil); topics != nil {
				ps.add("connectors."+name+".out", "the routes form a loop: "+strings.Join(topics, " -> ")+"; choose a destination that the source filters do not match")
				return
			}
		}
		if f.waitsFor(name, name, map[string]bool{}, "reject") {
			ps.add("connectors."+name+".overflow", "the routes publish to topics that return to this connector's backlog, so with 'reject' a full backlog could never drain; "+
				"use drop_oldest, or move each step to its own connector")
		}
	}
}

// ConnectorOverflow returns the overflow setting of the named connector's queue.
func (c *Config) ConnectorOverflow(name string) string {
	k := c.Connectors[name]
	// A backlog that receives its own output could never drain if it rejected messages.
	if k.Overflow == autoText && (k.MaxBytes != Auto || k.Local() && c.newLoopFinder().waitsFor(name, name, map[string]bool{}, "reject", autoText)) {
		return "drop_oldest"
	}
	return k.Overflow
}

func (c *Config) newLoopFinder() *loopFinder {
	f := &loopFinder{routes: map[string][]ConnectorRoute{}, connectors: c.Connectors, seen: map[string]bool{}}
	for name, k := range c.Connectors {
		if k.Local() || k.Bridge() && k.Version == "3.1.1" && k.LoopingRoute() == "" {
			f.routes[name] = k.OutRoutes()
		}
	}
	f.names = slices.Sorted(maps.Keys(f.routes))
	return f
}

// loopFinder follows sample topics through local routes, and through bridges that cannot detect
// loops.
type loopFinder struct {
	connectors map[string]Connector
	names      []string
	routes     map[string][]ConnectorRoute // by connector name
	seen       map[string]bool             // topics that were followed
}

// follow takes the topics that a message has had and the routes that it has passed. If the message
// is certain to pass a route twice, follow returns its topics until then.
func (f *loopFinder) follow(topics []string, passed []*ConnectorRoute) []string {
	current := topics[len(topics)-1]
	for _, name := range f.names {
		r, next := applyFirstRoute(f.routes[name], current)
		if k := f.connectors[name]; r != nil && !k.Local() {
			in, _ := ParseInRoutes(k.In, false)
			_, next = applyFirstRoute(in, next)
		}
		if next == "" {
			continue
		} else if slices.Contains(passed, r) {
			return append(topics, next)
		} else if key := name + " " + current; !f.seen[key] {
			f.seen[key] = true
			if loop := f.follow(append(topics, next), append(passed, r)); loop != nil {
				return loop
			}
		}
	}
	return nil
}

// applyFirstRoute returns the first route that matches a topic name, and the topic that it maps the
// name to. It returns nil and "" if there is none, or if the outcome depends on the payload.
func applyFirstRoute(routes []ConnectorRoute, name string) (*ConnectorRoute, string) {
	at := slices.IndexFunc(routes, func(r ConnectorRoute) bool { return FiltersOverlap(r.Filter, name) })
	if at < 0 || routes[at].isConditional() {
		return nil, ""
	}
	levels, next := strings.Split(name, "/"), routes[at].Topic
	for i, level := range strings.Split(routes[at].Filter, "/") {
		if level == "+" {
			next = strings.Replace(next, "+", levels[i], 1)
		} else if level == "#" {
			next = strings.TrimSuffix(strings.Replace(next, "#", strings.Join(levels[i:], "/"), 1), "/")
		}
	}
	return &routes[at], next
}

// waitsFor reports whether the local connector from may have to wait for room in the backlog of the
// connector to, directly or through other local connectors. rejecting lists the values of overflow
// that can cause a wait.
func (f *loopFinder) waitsFor(from, to string, visited map[string]bool, rejecting ...string) bool {
	visited[from] = true
	for _, name := range f.names {
		isFed := slices.ContainsFunc(f.routes[from], func(r ConnectorRoute) bool {
			return slices.ContainsFunc(f.routes[name], func(next ConnectorRoute) bool {
				return FiltersOverlap(r.Topic, next.Filter) || r.Else != "" && FiltersOverlap(r.Else, next.Filter)
			})
		})
		if k := f.connectors[name]; isFed && k.Local() && slices.Contains(rejecting, k.Overflow) && (name == to || !visited[name] && f.waitsFor(name, to, visited, rejecting...)) {
			return true
		}
	}
	return false
}
