package monitor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
)

// The losses of acknowledged messages are in a catalog document. Their alarm thus outlasts the
// holder, a restart and the node, and one request dismisses it everywhere.

const (
	// lossAlarmMillis is how long the alarm stays after the last loss of a holder.
	lossAlarmMillis = 24 * 3600 * 1000
	// lossWriteMillis is the time between two writes while the same holders keep losing messages.
	lossWriteMillis = 10_000
	maxLossRecords  = 100
)

// lossRecord sums the losses of one holder. Its times are node times in milliseconds.
type lossRecord struct {
	Holder string `json:"holder"`
	Count  uint64 `json:"count,omitempty"` // 0 after a dismissal
	Cause  string `json:"cause,omitempty"`
	Client string `json:"client,omitempty"`
	First  int64  `json:"first,omitempty"`
	Last   int64  `json:"last"` // the last loss or, if Count is 0, the dismissal
}

// addLoss returns list with r added to the record of its holder. It modifies list.
func addLoss(list []lossRecord, r lossRecord) []lossRecord {
	i := slices.IndexFunc(list, func(old lossRecord) bool { return old.Holder == r.Holder })
	switch {
	case i < 0:
		return append(list, r)
	case list[i].Count > 0:
		r.Count, r.First, r.Last = r.Count+list[i].Count, min(r.First, list[i].First), max(r.Last, list[i].Last)
		list[i] = r
	case r.Last > list[i].Last: // otherwise the dismissal covers it
		list[i] = r
	}
	return list
}

// decodeLosses returns the records of a document that are less than a day old.
func decodeLosses(d catalog.ConfigDocument, now int64) (list []lossRecord) {
	_ = json.Unmarshal([]byte(d.Text), &list) // a missing document has no records
	return slices.DeleteFunc(list, func(r lossRecord) bool { return now-r.Last >= lossAlarmMillis })
}

// lossLog holds the losses of this node that the document does not have yet.
type lossLog struct {
	mu        sync.Mutex
	unwritten []lossRecord
	writing   []lossRecord
}

// collectLosses moves the reported losses to the unwritten ones.
func (m *Monitor) collectLosses() {
	l, now := &m.losses, m.clock.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, x := range m.sources.Broker.Drops().TakeLosses() {
		if len(l.unwritten) < 2*maxLossRecords {
			l.unwritten = addLoss(l.unwritten, lossRecord{x.Holder, x.Count, x.Cause, x.Client, now, now})
		}
	}
}

// listLosses returns the losses that raise an alarm.
func (m *Monitor) listLosses(now int64) []lossRecord {
	m.collectLosses()
	l := &m.losses
	l.mu.Lock()
	defer l.mu.Unlock()
	list := decodeLosses(m.sources.Store.Replicas.Document(catalog.Losses), now)
	for _, r := range slices.Concat(l.writing, l.unwritten) {
		list = addLoss(list, r)
	}
	return slices.DeleteFunc(list, func(r lossRecord) bool { return r.Count == 0 })
}

// RecordLosses writes this node's losses to the catalog, until ctx is done.
func (m *Monitor) RecordLosses(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	defer m.clock.SlowWhenIdle(tick, time.Second)()
	for l, writtenAt := &m.losses, int64(0); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		m.collectLosses()
		now := m.clock.Now()
		l.mu.Lock()
		if len(l.unwritten) > 0 && (now-writtenAt >= lossWriteMillis || m.hasNewHolder(l.unwritten, now)) {
			l.writing, l.unwritten = l.unwritten, nil
		}
		batch := l.writing
		l.mu.Unlock()
		if batch == nil {
			continue
		}
		err := m.editLosses(ctx, func(list []lossRecord) ([]lossRecord, error) {
			for _, r := range batch {
				list = addLoss(list, r)
			}
			return list, nil
		})
		l.mu.Lock()
		l.writing, writtenAt = nil, now
		for i := 0; err != nil && i < len(batch); i++ {
			l.unwritten = addLoss(l.unwritten, batch[i])
		}
		l.mu.Unlock()
	}
}

// hasNewHolder reports whether the document lacks an alarm for one of the records, and has room.
func (m *Monitor) hasNewHolder(records []lossRecord, now int64) bool {
	known := decodeLosses(m.sources.Store.Replicas.Document(catalog.Losses), now)
	return len(known) < maxLossRecords && slices.ContainsFunc(records, func(r lossRecord) bool {
		return !slices.ContainsFunc(known, func(k lossRecord) bool { return k.Holder == r.Holder && k.Count > 0 })
	})
}

// editLosses changes the document, and waits until this node has the result.
func (m *Monitor) editLosses(ctx context.Context, edit func([]lossRecord) ([]lossRecord, error)) error {
	const timeout = 5 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	con := m.sources.Store.Replicas
	_, err := con.UpdateDocument(ctx, catalog.Losses, func(d catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		list, err := edit(decodeLosses(d, m.clock.Now()))
		slices.SortStableFunc(list, func(a, b lossRecord) int { return cmp.Compare(b.Last, a.Last) })
		text, _ := json.Marshal(list[:min(len(list), maxLossRecords)]) // cannot fail
		return catalog.ConfigDocument{Text: string(text)}, err
	})
	if err == nil {
		_ = con.Sync(ctx) // the change is committed, so it arrives in any case
	}
	return err
}

// ErrNoLoss means that there is no alarm to dismiss.
var ErrNoLoss = errors.New("no messages_lost alarm is active")

// DismissLosses ends the messages_lost alarm of a holder on all nodes, or all such alarms if holder
// is "". It returns their number. A later loss raises the alarm again.
func (m *Monitor) DismissLosses(ctx context.Context, holder string) (int, error) {
	now := m.clock.Now()
	chosen := slices.DeleteFunc(m.listLosses(now), func(r lossRecord) bool { return holder != "" && r.Holder != holder })
	if len(chosen) == 0 {
		return 0, ErrNoLoss
	}
	return len(chosen), m.editLosses(ctx, func(list []lossRecord) ([]lossRecord, error) {
		for _, r := range chosen {
			list = slices.DeleteFunc(list, func(old lossRecord) bool { return old.Holder == r.Holder })
			list = append(list, lossRecord{Holder: r.Holder, Last: max(now, r.Last)})
		}
		return list, nil
	})
}

// checkLosses raises an alarm for each holder that has lost messages.
func (a *alarms) checkLosses(p *Sources) {
	for _, r := range a.losses {
		count := countOf(r.Count, "acknowledged message was", "acknowledged messages were")
		if r.Holder == drop.Sessions {
			r.Cause += " (client " + r.Client + ")"
		}
		a.add("messages_lost", "critical", r.Holder, `%s dropped, most recently at %s: %s. The alarm stays for a day, or until you run "millrace alarm dismiss"`,
			count, p.Poller.Clock().Date(r.Last).UTC().Format(time.RFC3339), r.Cause)
		a.active[len(a.active)-1].Since = r.First
	}
}
