package admin

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
)

func (a *api) retainedAt(ctx context.Context, in *struct {
	FilterParams
	At time.Time `query:"at" doc:"Point in time to query. Defaults to now."`
}) (out adminapi.RetainedAt, err error) {
	if err := in.check(); err != nil {
		return out, err
	}
	values, gaps, err := a.findRetained(ctx, in.Filter, in.At)
	if errors.Is(err, history.ErrTooManyRetained) {
		return out, Invalid("parameter 'filter' matches more than %d MiB of retained messages; use a narrower filter", history.MaxRetainedAtBytes>>20)
	}
	out.Items, out.Gaps = make([]adminapi.PastMessage, len(values)), a.describeGaps(gaps)
	for i, v := range values {
		out.Items[i] = (adminapi.PastMessage{Topic: v.Topic, Unknown: v.Unknown})
		if v.Message != nil {
			out.Items[i] = a.describeHistoryMessage(v.Message)
		}
	}
	return out, err
}

// findRetained returns the retained messages at a point in time, sorted by topic. A zero time means
// now.
func (nc *NodeComponents) findRetained(ctx context.Context, filter string, at time.Time) (values []history.TopicValue, gaps []history.Gap, err error) {
	current := func() (map[string]*history.PastMessage, error) {
		all, size := map[string]*history.PastMessage{}, 0
		return all, nc.eachRetained(filter, func(m *history.PastMessage) error {
			all[m.Topic] = m
			size += len(m.Topic) + len(m.Payload)
			if size > history.MaxRetainedAtBytes {
				return history.ErrTooManyRetained
			}
			return nil
		})
	}
	if at.IsZero() {
		all, err := current()
		for _, name := range slices.Sorted(maps.Keys(all)) {
			values = append(values, history.TopicValue{Topic: name, Message: all[name]})
		}
		return values, nil, err
	}
	if nc.Past == nil {
		return nil, nil, historyservice.ErrOff
	}
	return nc.Past.RetainedAt(ctx, filter, nc.pastTime(at), current)
}

// pastTime converts a date to node time, and clamps the result between 0 and the current node time.
func (nc *NodeComponents) pastTime(at time.Time) int64 {
	return max(0, min(nc.Clock.FromDate(at), nc.Clock.Now()))
}

// eachRetained calls visit for each current retained message that matches filter. The messages have
// no timestamp. The callback may keep them after it returns.
func (nc *NodeComponents) eachRetained(filter string, visit func(*history.PastMessage) error) error {
	found, now := make([]retained.WalkResult, 256), nc.Clock.Now()
	for c, done := nc.Broker.Retained.Store().Walk(filter), false; !done; {
		var some int
		some, done = c.Find(maxScannedPerRequest, found)
		for i := range some {
			var m message.Message // its slices alias an immutable record
			if !found[i].Lend(now, &m) {
				continue
			}
			if err := visit(&history.PastMessage{Topic: string(m.Topic), Props: m.Props, Payload: m.Payload, Expires: m.Expires, QoS: m.QoS, Retain: true}); err != nil {
				return err
			}
		}
	}
	return nil
}
