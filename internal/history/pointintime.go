package history

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// A topic's value at a past time is known in one of two ways:
//
//   - Forward: the history has a message before that time, and no gap between the message and that
//     time.
//   - Backward: the topic has a retained message now, and the history has neither a message nor a
//     gap from that time until now.
//
// In all other cases the value is unknown.

// TopicValue is the state of a topic at a point in time.
type TopicValue struct {
	Topic string
	// Message is the topic's value, or nil if it had none or Unknown is set. Its time is 0 if it is
	// a retained message that the history does not have.
	Message *PastMessage
	// Unknown is the reason why the value cannot be determined, or "".
	Unknown GapCause
	// Expired is true if the topic had no value because its last message had expired.
	Expired bool
}

// maxSpanBytes limits the total size in bytes of the TopicSpan values in one query. Each span
// counts as spanBytes plus the length of its topic.
const maxSpanBytes, spanBytes = 512 << 10, 64

// checkSpans checks the given spans for gaps by running q with q.Spans set to them. The time range
// of q must include all spans. The result causes has one element per span, which is "" if the span
// has no gap. The result gaps lists the gaps in the whole time range of q.
func checkSpans(ctx context.Context, from Source, q Query, spans []TopicSpan) (causes []GapCause, gaps []Gap, err error) {
	for first := true; first || len(spans) > 0; first = false {
		n := 0
		for size := 0; n < len(spans) && size < maxSpanBytes; n++ {
			size += spanBytes + len(spans[n].Topic)
		}
		q.Spans, spans = spans[:n], spans[n:]
		page, err := from.Find(ctx, new(q))
		if err != nil {
			return nil, nil, err
		}
		if len(page.Causes) != n {
			return nil, nil, fmt.Errorf("history query returned %d results for %d time ranges", len(page.Causes), n)
		}
		causes, gaps = append(causes, page.Causes...), page.Gaps
	}
	return causes, gaps, nil
}

// FindGapCauses returns, for each span, the cause of a gap in it, or "" if it has none. There must
// be at least one span.
func FindGapCauses(ctx context.Context, from Source, spans []TopicSpan) ([]GapCause, error) {
	q := Query{Filter: "#", Since: spans[0].Since}
	for _, s := range spans {
		q.Since, q.Until = min(q.Since, s.Since), max(q.Until, s.Until)
	}
	causes, _, err := checkSpans(ctx, from, q, spans)
	return causes, err
}

// clipGaps returns the parts of gaps before the given time.
func clipGaps(gaps []Gap, until int64) (list []Gap) {
	q := Query{Until: until}
	for _, g := range gaps {
		list = q.mergeGap(list, g)
	}
	return list
}

// LastValues returns the value of each branch in page at the time q.Until-1. The page must be the
// result of q. LastValues also returns the gaps up to that time, because topics that were published
// only during a gap are missing from the page.
//
// The retained map holds the retained messages of the topics in q.Retained. The caller must obtain
// the arguments in this order: read the retained messages, request the cutover (cut), and read the
// page. If cut is nil, LastValues does not detect nodes that are down, and returns no gaps.
func LastValues(ctx context.Context, from Source, q *TopicTreeQuery, page *TopicTreePage, retained map[string]*PastMessage, cut *LiveCutover) ([]TopicValue, []Gap, error) {
	check := Query{Filter: q.Under + "#", Until: q.Until, Cut: cut}
	if cut != nil {
		_, last := cut.span()
		check.Until = max(q.Until, last)
	} else {
		check.Since = q.Until
	}
	var spans []TopicSpan
	for _, b := range page.Branches {
		switch {
		case b.Last != nil:
			check.Since = min(check.Since, b.Last.Time)
			spans = append(spans, TopicSpan{b.Topic, b.Last.Time, q.Until})
		case b.Known:
			check.Since = 0
			spans = append(spans, TopicSpan{b.Topic, 0, q.Until}, TopicSpan{b.Topic, q.Until - 1, check.Until})
		}
	}
	causes, gaps, err := checkSpans(ctx, from, check, spans)
	if err != nil {
		return nil, nil, err
	}
	values := make([]TopicValue, len(page.Branches))
	for i, b := range page.Branches {
		v := &values[i]
		v.Topic = b.Topic
		switch {
		case b.Last != nil:
			v.Unknown, causes = causes[0], causes[1:]
			v.Expired = v.Unknown == "" && b.Last.Expired(q.Until-1)
			if v.Unknown == "" && !v.Expired {
				v.Message = b.Last
			}
		case b.Known:
			before, after := causes[0], causes[1]
			causes = causes[2:]
			switch {
			case page.Truncated:
				v.Unknown = TooOld
			case b.OnlyRetained && before == TooOld && after == "":
				v.Message = retained[b.Topic]
			default:
				v.Unknown = before
			}
		}
	}
	if cut == nil {
		return values, nil, nil
	}
	if page.Truncated {
		gaps = append(gaps, Gap{0, page.Since, TooOld})
	}
	return values, clipGaps(gaps, q.Until), nil
}

// MaxRetainedAtBytes limits the total size of the topics and payloads that RetainedAt collects.
const MaxRetainedAtBytes = 16 << 20

// ErrTooManyRetained means that the retained messages of a filter exceed MaxRetainedAtBytes.
var ErrTooManyRetained = errors.New("history: too many retained messages")

// retainedTopic is what RetainedAt has found out about one topic.
type retainedTopic struct {
	before  *PastMessage // the last recorded retained message up to the requested time, or nil
	changed bool         // the history has a later retained message
}

// RetainedAt returns the retained messages that matched filter at the given time, sorted by topic.
// The result includes the topics whose retained message at that time is unknown. RetainedAt also
// returns the gaps since that time. A retained message that was cleared during a gap may be missing
// from the result.
//
// The argument current holds the retained messages that match filter now, by topic. The caller must
// read those messages after the given time, and only then request the cutover (cut).
func RetainedAt(ctx context.Context, from Source, filter string, at int64, current map[string]*PastMessage, cut *LiveCutover) ([]TopicValue, []Gap, error) {
	_, now := cut.span()
	now = max(now, at+1)
	topics, err := findRetained(ctx, from, filter, at, now, current)
	if err != nil {
		return nil, nil, err
	}
	names := slices.Sorted(maps.Keys(topics))
	check, spans := Query{Filter: filter, Since: at, Until: now, Cut: cut}, make([]TopicSpan, 0, 2*len(names))
	for _, name := range names {
		since := int64(0)
		if m := topics[name].before; m != nil {
			since = m.Time
		}
		check.Since = min(check.Since, since)
		spans = append(spans, TopicSpan{name, since, at + 1}, TopicSpan{name, at + 1, now})
	}
	causes, _, err := checkSpans(ctx, from, check, spans)
	if err != nil {
		return nil, nil, err
	}
	var values []TopicValue
	for i, name := range names {
		if v := topics[name].valueAt(at, current[name], causes[2*i], causes[2*i+1]); v.Message != nil || v.Unknown != "" {
			v.Topic = name
			values = append(values, v)
		}
	}
	_, gaps, err := checkSpans(ctx, from, Query{Filter: filter, Since: at + 1, Until: now, Cut: cut}, nil)
	return values, gaps, err
}

// valueAt returns the topic's retained message at the given time. The argument current is the
// topic's retained message now, or nil. The arguments before and after are the causes of any gaps
// before and after the given time.
func (t *retainedTopic) valueAt(at int64, current *PastMessage, before, after GapCause) TopicValue {
	m, steady := t.before, !t.changed && after == ""
	switch {
	case steady && current != nil && (m == nil || before != "" || !bytes.Equal(m.Payload, current.Payload)):
		return TopicValue{Message: current}
	case before != "":
		return TopicValue{Unknown: before}
	case m == nil || len(m.Payload) == 0 || m.Expired(at):
		return TopicValue{}
	case steady && current == nil && m.Expires == 0:
		// The retained message no longer exists, but the history does not record its removal. This
		// happens, for example, after a restart without durable sessions.
		return TopicValue{Unknown: NotStored}
	}
	return TopicValue{Message: m}
}

// findRetained searches the history for the topics that may have had a retained message at the
// given time. These are the topics that have one now (the keys of the argument current), plus the
// topics whose retained message was cleared or may have expired. Finding the second group is cheap,
// because few blocks contain such messages.
func findRetained(ctx context.Context, from Source, filter string, at, now int64, current map[string]*PastMessage) (map[string]*retainedTopic, error) {
	topics, size := map[string]*retainedTopic{}, 0
	charge := func(bytes int) error {
		size += bytes
		if size > MaxRetainedAtBytes {
			return ErrTooManyRetained
		}
		return nil
	}
	for name := range current {
		topics[name] = new(retainedTopic)
	}
	gone := Query{Filter: filter, Until: now, Retained: true, Fleeting: true, Limit: pageSize}
	err := eachMessage(ctx, from, &gone, nil, func(m *PastMessage) error {
		if topics[m.Topic] != nil {
			return nil
		}
		topics[m.Topic] = new(retainedTopic)
		return charge(spanBytes + len(m.Topic))
	})
	if err != nil {
		return nil, err
	}
	before := Query{Filter: filter, Until: at + 1, Retained: true, Newest: true, Limit: pageSize}
	err = eachMessage(ctx, from, &before, maps.Clone(topics), func(m *PastMessage) error {
		t := cmp.Or(topics[m.Topic], new(retainedTopic))
		topics[m.Topic] = t
		if t.before != nil {
			return nil
		}
		t.before = new(*m)
		return charge(len(m.Topic) + len(m.Props) + len(m.Payload))
	})
	if err != nil {
		return nil, err
	}
	since := Query{Filter: filter, Since: at + 1, Until: now, Retained: true, Limit: pageSize}
	return topics, eachMessage(ctx, from, &since, maps.Clone(topics), func(m *PastMessage) error {
		if t := topics[m.Topic]; t != nil {
			t.changed = true
		}
		return nil
	})
}

// maxQueryTopics is the maximum number of topic names that one query lists.
const maxQueryTopics = 2000

// eachMessage calls visit for each message that matches q, fetching results page by page. open is
// an optional set of topics that the caller is still looking for. eachMessage deletes the topic of
// every visited message from that set, and stops fetching pages once the set is empty.
func eachMessage(ctx context.Context, from Source, q *Query, open map[string]*retainedTopic, visit func(*PastMessage) error) error {
	for open == nil || len(open) > 0 {
		if len(open) <= maxQueryTopics {
			q.Names = slices.Collect(maps.Keys(open))
		}
		page, err := from.Find(ctx, q)
		if err != nil {
			return err
		}
		for i := range page.List {
			delete(open, page.List[i].Topic)
			if err := visit(&page.List[i]); err != nil {
				return err
			}
		}
		if !page.More {
			break
		}
		q.After = page.List[len(page.List)-1].MessagePosition
	}
	return nil
}
