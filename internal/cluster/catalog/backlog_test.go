package catalog

import (
	"fmt"
	"testing"
)

func TestOneUserLeavesBacklogsToOthers(t *testing.T) {
	table := new(Table)
	table.Configuration.Backlogs.MaxBacklogs = 20
	create := func(user string, quota int) (created int) {
		for i := range 20 {
			if _, err := table.joinBacklog(&JoinBacklog{Name: fmt.Sprint("$share/", user, "/", i), Create: true, Creator: user, MaxOfCreator: quota}); err == nil {
				created++
			}
		}
		return created
	}
	if got := [...]int{create("device", 0), create("limited", 1), create("backend", 0)}; got != [...]int{16, 1, 2} {
		t.Errorf("the users create %v backlogs", got)
	}
}
