package catalog

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
)

const busyGroup = "$share/workers/#"

// newBusyGroup returns a cluster's catalog that has the backlog busyGroup, and a function that
// spreads it.
func newBusyGroup(t *testing.T, nodes int) (table *Table, spread func() error) {
	table = Empty()
	for i := range nodes {
		table.join(&JoinNode{Folder: fmt.Sprint(i)})
	}
	id, err := table.joinBacklog(&JoinBacklog{Name: busyGroup, Create: true})
	if err != nil {
		t.Fatal(err)
	}
	return table, func() error {
		_, err := table.spreadBacklog(&SpreadBacklog{Name: busyGroup, ID: id, Layouts: len(table.FindQueue(busyGroup).Layouts)})
		return err
	}
}

func TestEachPartitionOfALayoutHasItsOwnLeader(t *testing.T) {
	table, spread := newBusyGroup(t, 5)
	if err := spread(); err != nil {
		t.Fatal(err)
	}
	r, leaders := table.FindQueue(busyGroup), map[uint64]bool{}
	for i := 1; i < len(r.Groups); i++ {
		leaders[r.Place(i).PreferredLeader] = true
	}
	if l := r.NewestLayout(); l != (Layout{First: 1, Count: 5}) || len(leaders) != 5 {
		t.Errorf("the layout %+v has the leaders %v", l, leaders)
	}
	if err := spread(); !errors.Is(err, ErrOutdated) {
		t.Errorf("a layout that adds no leader: %v", err)
	}
}

func TestLayoutFollowsTheSettings(t *testing.T) {
	table, spread := newBusyGroup(t, 3)
	if err := spread(); err != nil {
		t.Fatal(err)
	}
	table.setBacklogPolicy(BacklogPolicy{Strategy: string(config.HashClient)})
	table.setBacklogPolicy(BacklogPolicy{Strategy: string(config.HashTopic)})
	table.setBacklogPolicy(BacklogPolicy{MaxMessages: 10})
	want := []Layout{{First: 1, Count: 3}, {First: 4, Count: 3, IsByTopic: true}, {First: 7, Count: 1}}
	if got := table.FindQueue(busyGroup).Layouts; !slices.Equal(got, want) {
		t.Errorf("the layouts are %+v, want %+v", got, want)
	}
	if err := spread(); !errors.Is(err, ErrOutdated) {
		t.Errorf("a backlog with a limit spreads: %v", err)
	}
}

func TestLayoutsOpenInOrder(t *testing.T) {
	table, spread := newBusyGroup(t, 3)
	if err := spread(); err != nil {
		t.Fatal(err)
	}
	id := table.FindQueue(busyGroup).ID
	for i, step := range []struct {
		open int
		want error
	}{{1, ErrOutdated}, {0, nil}, {0, ErrOutdated}, {1, ErrOutdated}} {
		if _, err := table.openLayout(&OpenLayout{Name: busyGroup, ID: id, OpenLayouts: step.open}); !errors.Is(err, step.want) {
			t.Errorf("step %d: %v, want %v", i, err, step.want)
		}
	}
}
