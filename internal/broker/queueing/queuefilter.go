package queueing

import (
	"bytes"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/topic"
)

// queueFilter is a parsed $queue or $stream topic filter.
type queueFilter struct {
	name   string
	levels string // filter levels after the queue name; "" matches all messages
	group  string // consumer group from the $share prefix; "" if there is no such prefix
	stream bool
	// topic is the topic on which messages are delivered: $queue/<name>. The message's own subtopic
	// is appended unless omitSubtopic is set.
	//
	// omitSubtopic is set if the client subscribed to exactly $queue/<name>. That filter would not
	// match a topic with a subtopic, and client libraries pass a message to a subscription only if
	// the filter matches the message's topic.
	topic        string
	omitSubtopic bool
}

// parseFilter parses a queue or stream filter. It returns false for any other filter.
func parseFilter(whole string) (f queueFilter, ok bool) {
	group, rest, _, err := topic.ParseShared(whole)
	if err != nil {
		return f, false
	}
	prefix := queues.Prefix
	if !strings.HasPrefix(rest, prefix) {
		prefix = queues.StreamPrefix
		if !strings.HasPrefix(rest, prefix) {
			return f, false
		}
		f.stream = true
	}
	f.group = group
	f.name, f.levels, _ = strings.Cut(rest[len(prefix):], "/")
	f.topic, f.omitSubtopic = prefix+f.name, f.levels == ""
	if f.omitSubtopic {
		f.topic = rest
	}
	return f, true
}

// authorize returns an error if c is not authorized to consume with this filter and consumer group.
func (f *queueFilter) authorize(all *Queues, c *broker.Client, group string) error {
	if c.IsOutsideTenants() && all.HoldsTenantMessages([]byte(f.name)) {
		return access.ErrOutsideTenants
	}
	path := queues.Prefix + f.name
	if f.stream {
		// A stream's group name is internal, so ACL rules do not apply to it.
		path, group = queues.StreamPrefix+f.name, ""
	}
	if f.levels != "" {
		path += "/" + f.levels
	}
	return c.MayConsume(path, group)
}

// HoldsTenantMessages implements broker.Queues.
func (q *Queues) HoldsTenantMessages(name []byte) bool {
	queue := q.set.Find(name)
	if queue == nil {
		queue = q.set.Find(bytes.TrimSuffix(name, []byte(catalog.DeadLetterSuffix)))
	}
	return queue != nil && queue.HasTenantData()
}
