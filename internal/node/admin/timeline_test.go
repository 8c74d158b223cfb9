package admin

import (
	"fmt"
	"slices"
	"testing"
)

func TestEventsOfSeveralNodesAreMerged(t *testing.T) {
	event := func(second int, node, text string) TimelineEvent {
		return TimelineEvent{Time: fmt.Sprintf("2027-01-01T00:00:%02d.000Z", second), Kind: nodeEvent, Subject: "n2", Text: text, Nodes: []string{node}}
	}
	var got []string
	for _, e := range mergeEvents([]TimelineEvent{
		event(1, "n1", "down"), event(3, "n1", "up"), event(5, "n1", "down"), event(40, "n3", "up"), event(0, "n3", "down"),
	}) {
		got = append(got, fmt.Sprint(e.Text, e.Nodes))
	}
	if want := []string{"down[n1 n3]", "up[n1]", "down[n1]", "up[n3]"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFrequentAlarmDisplacesOnlyItself(t *testing.T) {
	l := &Timeline{byKind: map[string]*fairShareList[TimelineEvent]{}}
	l.add(TimelineEvent{Kind: alarmEvent, Code: "disk_full"})
	for i := range 2 * maxEntriesPerRole {
		l.add(TimelineEvent{Kind: alarmEvent, Code: "denied_client", Subject: fmt.Sprint(i)})
	}
	if all := l.events(); len(all) != maxEntriesPerRole || all[0].Code != "disk_full" {
		t.Errorf("%d events, from %v", len(all), all[0])
	}
}
