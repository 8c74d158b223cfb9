package admin

import (
	"context"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
)

// maxBirthQueries limits the number of history queries that look up Sparkplug birth certificates
// for one page of messages. A page needs one query, plus one or two for each rebirth of a device.
const maxBirthQueries = 32

// decodeSparkplug sets the Sparkplug field of each Sparkplug B message.
func (a *api) decodeSparkplug(ctx context.Context, all []*adminapi.PastMessage) {
	places := make([]messagePlace, len(all))
	for i, m := range all {
		places[i] = messagePlace{m.Topic, m.Position}
	}
	var d sparkplug.Decoder
	for i, birth := range a.findBirths(ctx, places) {
		if _, ok := births.ParseTopic(all[i].Topic); ok {
			// A payload that cannot be decoded is shown as raw bytes.
			all[i].Sparkplug, _ = d.Decode(payloadBytes(all[i]), birth)
		}
	}
}

func payloadBytes(m *adminapi.PastMessage) []byte {
	if m.Payload != nil {
		return []byte(*m.Payload)
	}
	return m.PayloadBase64
}

// messagePlace identifies a message in the history.
type messagePlace struct {
	topic string
	at    history.MessagePosition
}

// findBirths returns, for each message, the Sparkplug B birth certificate that preceded it. That is
// the zero Birth if the history has none, if it has a gap that could hide a later one, or if a
// query fails.
func (a *api) findBirths(ctx context.Context, list []messagePlace) []sparkplug.Birth {
	f := birthFinder{a: a, last: map[string]*history.PastMessage{}}
	topics, order := make([]births.Topic, len(list)), []int{}
	for i, m := range list {
		topics[i], _ = births.ParseTopic(m.topic)
		if topics[i].UsesAliases() {
			order = append(order, i)
			f.last[topics[i].Birth().String()], f.last[topics[i].NodeBirth().String()] = unsearched, unsearched
		}
	}
	slices.SortFunc(order, func(i, j int) int { return list[j].at.Compare(list[i].at) })
	found, spans := make([]*history.PastMessage, len(list)), []history.TopicSpan{}
	order = slices.DeleteFunc(order, func(i int) bool { // newest first
		at, nodeTopic := list[i].at, topics[i].NodeBirth().String()
		birth, node := f.findBefore(ctx, topics[i].Birth().String(), at), f.findBefore(ctx, nodeTopic, at)
		if birth == nil || f.failed || node != nil && node.Compare(birth.MessagePosition) > 0 {
			return true
		}
		found[i] = birth
		for _, name := range []string{birth.Topic, nodeTopic} {
			spans = append(spans, history.TopicSpan{Topic: name, Since: birth.Time, Until: at.Time + 1})
		}
		return false
	})
	result, decoded := make([]sparkplug.Birth, len(list)), map[history.MessagePosition]sparkplug.Birth{}
	if len(order) == 0 {
		return result
	}
	causes, err := history.FindGapCauses(ctx, a.Past, spans)
	var d sparkplug.Decoder
	for n, i := range order {
		if err != nil || causes[2*n] != "" || causes[2*n+1] != "" {
			continue
		}
		birth, ok := decoded[found[i].MessagePosition]
		if !ok {
			if p, err := d.Decode(found[i].Payload, birth); err == nil {
				birth = p.Birth()
			}
		}
		result[i], decoded[found[i].MessagePosition] = birth, birth
	}
	return result
}

// birthFinder finds the last birth certificates before positions in descending order.
type birthFinder struct {
	a *api
	// last holds, by topic, the last certificate before the previous position, or nil if there is
	// none.
	last    map[string]*history.PastMessage
	queries int
	failed  bool // a query has failed, or there were too many
}

// unsearched stands for a certificate that follows every message.
var unsearched = &history.PastMessage{MessagePosition: history.MessagePosition{Time: 1 << 62}}

// findBefore returns the last message on a topic before a position, or nil.
func (f *birthFinder) findBefore(ctx context.Context, name string, at history.MessagePosition) *history.PastMessage {
	for m := f.last[name]; m != nil && m.Compare(at) > 0; m = f.last[name] {
		var err error
		f.queries++
		if f.failed || f.queries > maxBirthQueries {
			f.failed = true
			return nil
		} else if m.Time > at.Time {
			err = f.searchIndex(ctx, at.Time+1)
		} else { // the index cannot tell the messages of one millisecond apart
			err = f.searchMessages(ctx, name, at)
		}
		f.failed = err != nil
	}
	return f.last[name]
}

// searchIndex replaces each certificate from the given time on with the last one before that time.
func (f *birthFinder) searchIndex(ctx context.Context, until int64) error {
	names := slices.DeleteFunc(slices.Collect(maps.Keys(f.last)), func(name string) bool { return f.last[name] == nil || f.last[name].Time < until })
	q := &history.TopicTreeQuery{Names: names, Until: until, Limit: len(names)}
	tree, err := f.a.findTree(ctx, q)
	for err == nil && tree.Unread > 0 { // retry until indexing completes or ctx is done
		tree, err = f.a.findTree(ctx, q)
	}
	if err != nil {
		return err
	}
	for _, name := range names {
		if !tree.More { // otherwise the next query asks for the remaining topics
			f.last[name] = nil
		}
	}
	for _, b := range tree.Branches {
		f.last[b.Topic] = b.Last
	}
	return nil
}

// searchMessages replaces the certificate of a topic with the last one before a position.
func (f *birthFinder) searchMessages(ctx context.Context, name string, at history.MessagePosition) error {
	page, err := f.a.Past.Find(ctx, &history.Query{Filter: name, Until: at.Time + 1, Newest: true, After: at, Limit: 1})
	f.last[name] = nil
	if err == nil && len(page.List) > 0 {
		f.last[name] = &page.List[0]
	}
	return err
}

func pointersTo(list []adminapi.PastMessage) []*adminapi.PastMessage {
	all := make([]*adminapi.PastMessage, len(list))
	for i := range list {
		all[i] = &list[i]
	}
	return all
}
