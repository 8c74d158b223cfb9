package connect

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/config"
)

// topicMapping rewrites the topics that match a filter, level by level.
type topicMapping struct {
	filter, topic [][]byte
	fixed         []byte // Kafka's topic; nil: there is none
}

func newTopicMappings(all []config.ConnectorRoute, kafka bool) (list []topicMapping) {
	for _, r := range all {
		one := topicMapping{filter: bytes.Split([]byte(r.Filter), slash), topic: bytes.Split([]byte(r.Topic), slash)}
		if kafka {
			one.topic, one.fixed = one.filter, []byte(r.Topic)
		}
		list = append(list, one)
	}
	return list
}

var slash = []byte{'/'}

// appendTopic appends what a topic is called at the other side; false: no route is for it.
func appendTopic(dst []byte, routes []topicMapping, name []byte) ([]byte, bool) {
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

// append walks through the filter and the topic, and takes what stands for wildcards.
func (r *topicMapping) append(dst, name []byte) ([]byte, bool) {
	at, to, whole := len(dst), 0, false
	// literal appends the levels of the new topic up to the next wildcard
	literal := func() {
		for ; to < len(r.topic) && !isWildcard(r.topic[to]); to++ {
			dst = append(append(dst, r.topic[to]...), '/')
		}
	}
	literal()
	rest, more := name, true
	for _, f := range r.filter {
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
	if more || !whole && to < len(r.topic) || len(dst) == at {
		return dst[:at], false
	}
	return dst[:len(dst)-1], true
}

func isWildcard(level []byte) bool { return len(level) == 1 && (level[0] == '+' || level[0] == '#') }
