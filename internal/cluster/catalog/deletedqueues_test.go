package catalog

import (
	"fmt"
	"strings"
	"testing"
)

func applyAll(t *testing.T, table *Table, changes ...Change) {
	t.Helper()
	for _, c := range changes {
		if _, err := table.Apply(c.Encode()); err != nil {
			t.Fatal(err)
		}
	}
}

func createAndDelete(name string, groups ...ConsumerGroup) []Change {
	return []Change{{Create: &CreateQueue{Name: name, Settings: DefaultSettings()}}, {Delete: &DeleteQueue{Name: name, Groups: groups}}}
}

func TestGroupsOfARecreatedQueue(t *testing.T) {
	reported := []ConsumerGroup{{"a", "outdated"}, {"c", "z"}}
	for want, s := range map[string]Subscribers{
		"[{a x} {b y}]":       {},
		"[{a x} {b y} {c z}]": {Groups: reported},
		"[{a x} {c z}]":       {Groups: reported, IsComplete: true},
		"[]":                  {IsComplete: true},
	} {
		table := Empty()
		applyAll(t, table, createAndDelete("q", ConsumerGroup{"a", "x"}, ConsumerGroup{"b", "y"})...)
		table = table.Standalone(false)
		applyAll(t, table, Change{Create: &CreateQueue{Name: "q", Settings: DefaultSettings(), Subscribers: s}})
		if got := fmt.Sprint(table.FindQueue("q").InitialGroups); got != want || table.WasDeleted("q") {
			t.Errorf("with %+v, the groups are %s, want %s; deleted queues: %v", s, got, want, table.Deleted)
		}
	}
}

func TestDeletedQueuesAreForgotten(t *testing.T) {
	table := Empty()
	for _, name := range []string{"oldest", "acme:q", "acme2:q"} {
		applyAll(t, table, createAndDelete(name, ConsumerGroup{Name: strings.Repeat("g", maxDeletedBytes/2)})...)
	}
	applyAll(t, table, Change{Forget: &ForgetQueues{Tenant: "acme"}})
	if len(table.Deleted) != 1 || !table.WasDeleted("acme2:q") {
		t.Errorf("the table remembers %d queues", len(table.Deleted))
	}
}
