package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/monitor"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// savedEvent is an event in the file.
type savedEvent struct {
	adminapi.TimelineEvent
	// Connected is the number of clients when the file was written. Only the last event has it.
	Connected *int `json:"connected,omitempty"`
}

// TimelineOptions describes the node of a Timeline.
type TimelineOptions struct {
	Node, Version string
	Dir           *datadir.Dir
	Log           *slog.Logger
	LastRunning   time.Time  // when the previous process was last known to run; may be zero
	CountClients  func() int // must be safe for concurrent use
}

// The values of TimelineEvent.Kind.
const alarmEvent, nodeEvent, configEvent, adminEvent, backlogEvent = "alarm", "node", "config", "admin", "backlog"

// Timeline is one node's record of alarms, node changes and the actions of operators. It is safe
// for concurrent use. The methods that add events do nothing on a nil Timeline.
type Timeline struct {
	o             TimelineOptions
	changed       chan struct{}
	clientsAtStop atomic.Int64 // see BeginStop
	hasReserve    bool         // see renewReserve; owned by Run

	mu sync.Mutex
	// byKind gives each kind its own capacity. A source of many events displaces only its own.
	byKind map[string]*adminauth.FairShareList[adminapi.TimelineEvent]
}

const (
	// timelineSaveInterval is the minimum time between two writes of the file, which spares flash
	// storage. A crash loses the events since the last write.
	timelineSaveInterval = time.Minute
	maxEventText         = 500 // bytes
	startedText          = "started with version "
)

// OpenTimeline reads the record in the data directory, and adds the start of the node. It replaces
// a record that it cannot read.
func OpenTimeline(o TimelineOptions) *Timeline {
	t := &Timeline{o: o, changed: make(chan struct{}, 1), byKind: map[string]*adminauth.FairShareList[adminapi.TimelineEvent]{}}
	var events []savedEvent
	if err := o.Dir.ReadJSON(datadir.TimelineFile, &events); err != nil {
		o.Log.Warn("failed to read the timeline; starting a new one", "error", err)
		events = nil
	}
	events = t.appendReserved(events)
	start := adminapi.TimelineEvent{Kind: nodeEvent, Subject: o.Node, Text: startedText + o.Version}
	if len(events) > 0 {
		last := events[len(events)-1]
		lastTime, _ := time.Parse(time.RFC3339, last.Time) // formatted by Date
		switch stop := slices.IndexFunc(events, func(e savedEvent) bool { return isOwnStop(&e.TimelineEvent) && e.Time == last.Time }); {
		case stop < 0:
			start.Severity, start.Text = "warning", start.Text+", after a crash or a power failure"
			start.Impact = &adminapi.Impact{Seconds: toSeconds(min(time.Since(lastTime), time.Since(o.LastRunning))), Bound: atMost, Clients: last.Connected}
		case events[stop].Impact != nil:
			events[stop].Impact.Seconds, events[stop].Impact.Bound = toSeconds(time.Since(lastTime)), about
		}
	}
	for _, e := range events {
		t.add(e.TimelineEvent)
	}
	t.add(start)
	return t
}

// isOwnStop reports whether the event is the stop of the node that recorded it. The record of a
// peer's stop has no exact count.
func isOwnStop(e *adminapi.TimelineEvent) bool {
	return e.Text == monitor.StoppedText && (e.Impact == nil || e.Impact.ExactClients)
}

func (t *Timeline) add(e adminapi.TimelineEvent) {
	if t == nil {
		return
	}
	e.Time = cmp.Or(e.Time, adminapi.Date(time.Now()))
	e.Subject, e.Text = truncate(e.Subject, maxAuditNameLen), truncate(e.Text, maxEventText)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byKind[e.Kind] == nil {
		t.byKind[e.Kind] = new(adminauth.FairShareList[adminapi.TimelineEvent])
	}
	t.byKind[e.Kind].Add(adminauth.Viewer, cmp.Or(e.Code, e.Subject), e)
	wake.Signal(t.changed)
}

// truncate shortens text to at most size bytes, including an ellipsis.
func truncate(text string, size int) string {
	const ellipsis = "..."
	if len(text) <= size {
		return text
	}
	return strings.ToValidUTF8(text[:size-len(ellipsis)], "") + ellipsis
}

// Record adds a change that the monitor has seen. It also logs a change of an alarm.
func (t *Timeline) Record(c monitor.Transition) {
	e := adminapi.TimelineEvent{Kind: alarmEvent, Code: c.Code, Severity: c.Severity, Subject: c.Subject, Text: c.Text}
	if outage := c.Outage; outage != nil {
		e.MeasureImpact = func() *adminapi.Impact { return impactOf(outage.Effect()) }
	}
	switch {
	case t == nil:
	case c.Code == "":
		e.Kind = nodeEvent
	case c.Severity == "":
		t.o.Log.Info("alarm cleared", "code", c.Code, "subject", c.Subject)
	default:
		t.o.Log.Info("alarm raised", "code", c.Code, "severity", c.Severity, "subject", c.Subject, "text", c.Text)
	}
	t.add(e)
}

// RecordDeletedBacklog adds the deletion of a group's backlog that still held messages.
func (t *Timeline) RecordDeletedBacklog(group string, messages uint64) {
	text := fmt.Sprintf("the backlog was deleted because the group had no subscriber; messages dropped: %d", messages)
	t.add(adminapi.TimelineEvent{Kind: backlogEvent, Severity: "warning", Subject: group, Text: text})
}

// BeginStop counts the clients that the stop of the node is about to disconnect.
func (t *Timeline) BeginStop() {
	if t != nil {
		t.clientsAtStop.Store(int64(t.o.CountClients()))
	}
}

// Run saves the record when it has changed, or when the number of clients has changed by more than
// a tenth. When ctx is done, it records the stop of the node.
func (t *Timeline) Run(ctx context.Context) {
	for saved := 0; ctx.Err() == nil; {
		select {
		case <-t.changed:
			saved = t.save()
			clock.Sleep(ctx, timelineSaveInterval)
		case <-time.After(timelineSaveInterval):
		case <-ctx.Done():
		}
		if now := t.o.CountClients(); max(now-saved, saved-now) > saved/10 {
			wake.Signal(t.changed)
		}
	}
	impact := &adminapi.Impact{Bound: atLeast, Clients: new(int(t.clientsAtStop.Load())), ExactClients: true}
	t.add(adminapi.TimelineEvent{Kind: nodeEvent, Subject: t.o.Node, Text: monitor.StoppedText, Impact: impact})
	t.save()
}

// save writes the record, and returns the number of clients that it has stored with it.
func (t *Timeline) save() (clients int) {
	var all []savedEvent
	for _, e := range t.events() {
		all = append(all, savedEvent{TimelineEvent: e})
	}
	clients = t.o.CountClients()
	all[len(all)-1].Connected = &clients // there is at least the start of the node
	text, _ := json.Marshal(all)         // cannot fail: only strings and integers
	if err := t.o.Dir.Write(datadir.TimelineFile, string(text)); err != nil {
		t.o.Log.Warn("failed to save the timeline", "error", err)
		t.saveInReserve(all)
	} else {
		t.renewReserve()
	}
	return clients
}

// events returns the record, oldest first.
func (t *Timeline) events() (all []adminapi.TimelineEvent) {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	for _, kind := range []string{adminEvent, alarmEvent, backlogEvent, nodeEvent} {
		for _, e := range cmp.Or(t.byKind[kind], new(adminauth.FairShareList[adminapi.TimelineEvent])).Entries {
			all = append(all, e.Value)
		}
	}
	t.mu.Unlock() // measuring an outage may lock a queue
	for i, e := range all {
		if e.MeasureImpact != nil {
			all[i].Impact = e.MeasureImpact()
		}
	}
	sortOldestFirst(all)
	return all
}

func sortOldestFirst(all []adminapi.TimelineEvent) {
	slices.SortStableFunc(all, func(a, b adminapi.TimelineEvent) int { return strings.Compare(a.Time, b.Time) })
}

func (nc *NodeComponents) localTimeline(context.Context, *struct{}) (*[]adminapi.TimelineEvent, error) {
	return new(nc.Timeline.events()), nil
}

func (a *api) listTimeline(ctx context.Context, in *struct {
	Paging
	Kind string `query:"kind" enum:"alarm,node,backlog,config,admin" doc:"Only events of this kind."`
}) (page adminapi.Page[adminapi.TimelineEvent], err error) {
	responses, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Timeline"}, &struct{}{}, a.localTimeline)
	if err != nil {
		return page, err
	}
	all := a.configEvents()
	for _, r := range responses {
		for _, e := range *r.value {
			if a.Member != nil {
				e.Nodes = []string{r.node}
			}
			all = append(all, e)
		}
	}
	isAdmin := callerFromContext(ctx).role == adminauth.Admin
	all = slices.DeleteFunc(all, func(e adminapi.TimelineEvent) bool {
		return in.Kind != "" && e.Kind != in.Kind || !isAdmin && (e.Kind == configEvent || e.Kind == adminEvent)
	})
	page.Items, page.Missing = []adminapi.TimelineEvent{}, missing
	all = mergeEvents(all)
	describeImpacts(all)
	for _, e := range slices.Backward(all) {
		switch n := len(page.Items); {
		case in.After != "" && e.Time >= in.After:
		// The cursor is a timestamp, so a page must not end between events with the same time.
		case n >= in.Limit && e.Time != page.Items[n-1].Time:
			page.Next = page.Items[n-1].Time
			return page, nil
		default:
			page.Items = append(page.Items, e)
		}
	}
	return page, nil
}

// configEvents returns an event for each version of the cluster settings that is kept.
func (a *api) configEvents() (all []adminapi.TimelineEvent) {
	versions, _ := a.listVersions(context.Background(), nil) // cannot fail
	for _, v := range versions.Items {
		var keys []string
		for _, c := range v.Changes {
			keys = append(keys, c.Key)
		}
		text := fmt.Sprint("applied version ", v.Version, " of the settings")
		if len(keys) > 0 {
			text += ": " + listFirst(keys)
		}
		if v.Comment != "" {
			text += " (" + v.Comment + ")"
		}
		all = append(all, adminapi.TimelineEvent{Time: v.Time, Kind: configEvent, Subject: v.Author, Text: text})
	}
	return all
}

// listFirst joins the first few names, and counts the others.
func listFirst(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}

// mergeWindow is how far apart the nodes can see one change, because they measure every 10 seconds.
const mergeWindow = 15 * time.Second

// mergeEvents sorts events, oldest first, and joins those that several nodes have recorded.
func mergeEvents(all []adminapi.TimelineEvent) (merged []adminapi.TimelineEvent) {
	sortOldestFirst(all)
	latest := map[[5]string]int{} // index in merged
	for _, e := range all {
		key := [5]string{e.Kind, e.Code, e.Severity, e.Subject, e.Text}
		if e.Kind == alarmEvent && e.Subject != "" {
			key[4] = "" // ignore the text, whose numbers differ between nodes
		}
		if i, ok := latest[key]; ok && e.Kind != adminEvent && len(e.Nodes) == 1 && !slices.Contains(merged[i].Nodes, e.Nodes[0]) {
			first, _ := time.Parse(time.RFC3339, merged[i].Time)
			if now, _ := time.Parse(time.RFC3339, e.Time); now.Sub(first) <= mergeWindow {
				merged[i].Nodes = slices.Sorted(slices.Values(append(e.Nodes, merged[i].Nodes...)))
				merged[i].Impact = mergeImpacts(merged[i].Impact, e.Impact, e.Kind == alarmEvent && e.Subject != "")
				continue
			}
		}
		latest[key], merged = len(merged), append(merged, e)
	}
	return merged
}
