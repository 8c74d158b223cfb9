package driver

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/topic"
)

// TopicMapping rewrites the topics that match a filter, level by level.
type TopicMapping struct {
	route         config.ConnectorRoute
	filter, topic [][]byte
	fixed         []byte // a destination that is the same for all topics, such as a table; or nil
}

// NewTopicMappings converts routes. If fixed is true, their destinations are names, not patterns.
func NewTopicMappings(all []config.ConnectorRoute, fixed bool) (list []TopicMapping) {
	for _, r := range all {
		one := TopicMapping{route: r, filter: bytes.Split([]byte(r.Filter), slash), topic: bytes.Split([]byte(r.Topic), slash)}
		if fixed || slices.ContainsFunc(one.filter, isWildcard) && !slices.ContainsFunc(one.topic, isWildcard) {
			one.topic, one.fixed = one.filter, []byte(r.Topic)
		}
		list = append(list, one)
	}
	return list
}

var slash = []byte{'/'}

// AppendTopic maps the topic name with the first matching route and appends the result to dst. It
// returns false if no route matches.
func AppendTopic(dst []byte, routes []TopicMapping, name []byte) ([]byte, bool) {
	for i := range routes {
		if b, ok := routes[i].append(dst, name); ok {
			if fixed := routes[i].fixed; fixed != nil {
				b = append(b[:len(dst)], fixed...)
			}
			return b, true
		}
	}
	return dst, false
}

// FindRoute returns the first route that matches a topic name. There must be one.
func FindRoute(routes []TopicMapping, name []byte) *config.ConnectorRoute {
	i := slices.IndexFunc(routes, func(m TopicMapping) bool { return topic.Match([]byte(m.route.Filter), name) })
	return &routes[i].route
}

// append matches name against the filter and appends the mapped topic to dst, substituting the
// matched levels for the wildcards. It returns false if name does not match.
func (m *TopicMapping) append(dst, name []byte) ([]byte, bool) {
	if len(name) > 0 && name[0] == '$' && isWildcard(m.filter[0]) { // [MQTT-4.7.2-1]
		return dst, false
	}
	at, to, whole := len(dst), 0, false
	// literal appends the levels of the target topic up to the next wildcard.
	literal := func() {
		for ; to < len(m.topic) && !isWildcard(m.topic[to]); to++ {
			dst = append(append(dst, m.topic[to]...), '/')
		}
	}
	literal()
	rest, more := name, true
	for _, f := range m.filter {
		if len(f) == 1 && f[0] == '#' {
			if more {
				dst = append(append(dst, rest...), '/')
			}
			more, whole = false, true
			break
		}
		if !more {
			return dst[:at], false
		}
		var level []byte
		level, rest, more = bytes.Cut(rest, slash)
		if len(f) == 1 && f[0] == '+' {
			dst = append(append(dst, level...), '/')
			to++
			literal()
		} else if !bytes.Equal(f, level) {
			return dst[:at], false
		}
	}
	if more || !whole && to < len(m.topic) || len(dst) == at {
		return dst[:at], false
	}
	return dst[:len(dst)-1], true
}

func isWildcard(level []byte) bool { return len(level) == 1 && (level[0] == '+' || level[0] == '#') }
