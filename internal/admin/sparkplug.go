package admin

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/sparkplug"
)

// maxBirthQueries bounds how often the history is asked for birth certificates for one page: once,
// and again for each time that a device was born anew.
const maxBirthQueries = 16

// decodeSparkplug adds to the messages that are Sparkplug B what they say. Their aliases have the
// names of the birth certificate that came last before each, as far as that is found.
func (a *api) decodeSparkplug(ctx context.Context, all []*PastMessage) {
	all = slices.DeleteFunc(slices.Clone(all), func(m *PastMessage) bool {
		_, ok := sparkplug.BirthTopic(m.Topic)
		return !ok
	})
	slices.SortFunc(all, func(x, y *PastMessage) int { return strings.Compare(y.Time, x.Time) })
	var d sparkplug.Decoder
	var births map[string]sparkplugBirth
	queries := 0
	for i, m := range all { // the newest first
		topic, _ := sparkplug.BirthTopic(m.Topic)
		if topic != "" && (queries == 0 || births[topic].time > m.Time) {
			if births, queries = nil, queries+1; queries <= maxBirthQueries {
				births = a.births(ctx, all[i:], &d)
			}
		}
		// one that cannot be read is shown as the bytes that it is
		m.Sparkplug, _ = d.Decode(m.bytes(), births[topic].Birth)
	}
}

func (m *PastMessage) bytes() []byte {
	if m.Payload != nil {
		return []byte(*m.Payload)
	}
	return m.PayloadBase64
}

// sparkplugBirth is a birth certificate with its time, as messages have it: later ones sort behind.
type sparkplugBirth struct {
	sparkplug.Birth
	time string
}

// births gives by their topics the birth certificates for some messages, as of the first of them.
func (a *api) births(ctx context.Context, list []*PastMessage, d *sparkplug.Decoder) map[string]sparkplugBirth {
	at, err := time.Parse(time.RFC3339, list[0].Time)
	if err != nil {
		return nil
	}
	wanted := map[string]bool{}
	for _, m := range list {
		topic, _ := sparkplug.BirthTopic(m.Topic)
		wanted[topic] = true
	}
	q := &history.TopicTreeQuery{Names: slices.Collect(maps.Keys(wanted)), Until: a.Queues.Clock().FromDate(at) + 1, Limit: len(wanted)}
	tree, err := a.findTree(ctx, q)
	for err == nil && tree.Unread > 0 { // until the request has no more time
		tree, err = a.findTree(ctx, q)
	}
	if err != nil {
		return nil // aliases without names are still worth an answer
	}
	births := map[string]sparkplugBirth{}
	for _, b := range tree.Branches {
		if b.Last == nil {
			continue
		}
		if p, err := d.Decode(b.Last.Payload, sparkplug.Birth{}); err == nil {
			births[b.Topic] = sparkplugBirth{p.Birth(), a.dateOf(b.Last.Time)}
		}
	}
	return births
}

func pointersTo(list []PastMessage) []*PastMessage {
	all := make([]*PastMessage, len(list))
	for i := range list {
		all[i] = &list[i]
	}
	return all
}
