package queueing

import (
	"strings"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/topic"
)

// queueFilter is a filter of a queue or a stream, taken apart.
type queueFilter struct {
	name   string
	levels string // below the queue; "" for everything
	group  string // "" when the filter does not say
	stream bool
	// topic is what messages are delivered on: $queue/<name>, and what is below it unless whole is
	// set. Clients find their handler by the filter, and $queue/<name> matches nothing below it.
	topic string
	whole bool
}

// parseFilter gives false when the filter is an ordinary one.
func parseFilter(whole string) (f queueFilter, ok bool) {
	group, rest, _, err := topic.ParseShared(whole)
	if err != nil {
		return f, false
	}
	prefix := queues.Prefix
	if !strings.HasPrefix(rest, prefix) {
		if prefix = queues.StreamPrefix; !strings.HasPrefix(rest, prefix) {
			return f, false
		}
		f.stream = true
	}
	f.group = group
	f.name, f.levels, _ = strings.Cut(rest[len(prefix):], "/")
	if f.topic, f.whole = prefix+f.name, f.levels == ""; f.whole {
		f.topic = rest
	}
	return f, true
}

// allowed tells whether a client may consume so, or why not.
func (f *queueFilter) allowed(c *broker.Client, group string) error {
	path := queues.Prefix + f.name
	if f.stream {
		path, group = queues.StreamPrefix+f.name, "" // the group is none that anybody named
	}
	if f.levels != "" {
		path += "/" + f.levels
	}
	return c.MayConsume(path, group)
}
