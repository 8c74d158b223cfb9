package admin

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
)

// maxBirthQueries limits the number of history queries that look up Sparkplug birth certificates
// for one page of messages. A page needs one query, plus one for each rebirth of a device.
const maxBirthQueries = 16

// decodeSparkplug sets the Sparkplug field of each Sparkplug B message. It resolves metric aliases
// with the most recent birth certificate before the message, if one is found.
func (a *api) decodeSparkplug(ctx context.Context, all []*PastMessage) {
	all = slices.DeleteFunc(slices.Clone(all), func(m *PastMessage) bool {
		_, ok := sparkplug.BirthTopic(m.Topic)
		return !ok
	})
	slices.SortFunc(all, func(x, y *PastMessage) int { return strings.Compare(y.Time, x.Time) })
	var d sparkplug.Decoder
	var births map[string]sparkplugBirth
	queries := 0
	for i, m := range all { // newest first
		topic, _ := sparkplug.BirthTopic(m.Topic)
		if topic != "" && (queries == 0 || births[topic].time > m.Time) {
			if births, queries = nil, queries+1; queries <= maxBirthQueries {
				births = a.findBirths(ctx, all[i:], &d)
			}
		}
		// A payload that fails to decode is shown as raw bytes.
		m.Sparkplug, _ = d.Decode(m.bytes(), births[topic].Birth)
	}
}

func (m *PastMessage) bytes() []byte {
	if m.Payload != nil {
		return []byte(*m.Payload)
	}
	return m.PayloadBase64
}

// sparkplugBirth is a birth certificate with its time in the API's timestamp format. Comparing two
// such timestamps as strings gives their chronological order.
type sparkplugBirth struct {
	sparkplug.Birth
	time string
}

// findBirths returns the birth certificates for the messages in list, keyed by birth topic, as of
// the time of the first message.
func (a *api) findBirths(ctx context.Context, list []*PastMessage, d *sparkplug.Decoder) map[string]sparkplugBirth {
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
	for err == nil && tree.Unread > 0 { // retry until indexing completes or ctx is done
		tree, err = a.findTree(ctx, q)
	}
	if err != nil {
		return nil // respond anyway, with unresolved aliases
	}
	births := map[string]sparkplugBirth{}
	for _, b := range tree.Branches {
		if b.Last == nil {
			continue
		}
		if p, err := d.Decode(b.Last.Payload, sparkplug.Birth{}); err == nil {
			births[b.Topic] = sparkplugBirth{p.Birth(), a.optionalDate(b.Last.Time)}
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
