package admin

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/monitor"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

func TestEventsOfSeveralNodesAreMerged(t *testing.T) {
	event := func(second int, node, text string) adminapi.TimelineEvent {
		return adminapi.TimelineEvent{Time: fmt.Sprintf("2027-01-01T00:00:%02d.000Z", second), Kind: nodeEvent, Subject: "n2", Text: text, Nodes: []string{node}}
	}
	var got []string
	for _, e := range mergeEvents([]adminapi.TimelineEvent{
		event(1, "n1", "down"), event(3, "n1", "up"), event(5, "n1", "down"), event(40, "n3", "up"), event(0, "n3", "down"),
	}) {
		got = append(got, fmt.Sprint(e.Text, e.Nodes))
	}
	if want := []string{"down[n1 n3]", "up[n1]", "down[n1]", "up[n3]"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFrequentAlarmDisplacesOnlyItself(t *testing.T) {
	l := &Timeline{byKind: map[string]*adminauth.FairShareList[adminapi.TimelineEvent]{}}
	l.add(adminapi.TimelineEvent{Kind: alarmEvent, Code: "disk_full"})
	for i := range 2 * adminauth.MaxEntriesPerRole {
		l.add(adminapi.TimelineEvent{Kind: alarmEvent, Code: "denied_client", Subject: fmt.Sprint(i)})
	}
	if all := l.events(); len(all) != adminauth.MaxEntriesPerRole || all[0].Code != "disk_full" {
		t.Errorf("%d events, from %v", len(all), all[0])
	}
}

func TestImpactsOfSeveralNodesAreMerged(t *testing.T) {
	event := func(second int, node, text string, i adminapi.Impact) adminapi.TimelineEvent {
		return adminapi.TimelineEvent{Time: fmt.Sprintf("2027-01-01T00:00:%02d.000Z", second), Kind: nodeEvent, Subject: "n2", Text: text, Nodes: []string{node}, Impact: &i}
	}
	all := mergeEvents([]adminapi.TimelineEvent{
		event(1, "n1", "down", adminapi.Impact{Seconds: 9, Bound: atLeast, Dropped: new(uint64(2))}),
		event(2, "n3", "down", adminapi.Impact{Seconds: 200, Bound: about, Clients: new(40), Dropped: new(uint64(3))}),
		event(50, "n2", startedText, adminapi.Impact{Seconds: 600, Bound: atMost, Clients: new(38)}),
	})
	describeImpacts(all)
	if got := all[0].Impact.Text; got != "down for about 3 min 20 s; about 40 clients disconnected; about 5 messages dropped" || all[1].Impact != nil {
		t.Errorf("got %q, and %v for the start", got, all[1].Impact)
	}
}

// A node without peers reports the effect of its own crash or stop after its next start.
func TestImpactOfOwnOutage(t *testing.T) {
	dir, err := datadir.Open(vfs.OS{}, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	o := TimelineOptions{Node: "n1", Dir: dir, Log: slog.New(slog.DiscardHandler), CountClients: func() int { return 12 }}
	expect := func(l *Timeline, at int, severity, want string) {
		t.Helper()
		all := l.events()
		describeImpacts(all)
		if e := all[at]; e.Severity != severity || e.Impact == nil || !regexp.MustCompile(want).MatchString(e.Impact.Text) {
			t.Errorf("got %+v with %+v, want %q", e, e.Impact, want)
		}
	}
	l := OpenTimeline(o)
	l.add(adminapi.TimelineEvent{Kind: nodeEvent, Subject: "n2", Text: monitor.StoppedText, Impact: &adminapi.Impact{Bound: atLeast}})
	l.save()
	l = OpenTimeline(o)
	expect(l, 2, "warning", `^down for at most .*; about 12 clients disconnected$`)
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	l.BeginStop()
	l.Run(stopped)
	expect(OpenTimeline(o), 3, "", `^down for about .*; 12 clients disconnected$`)
}
