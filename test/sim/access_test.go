package sim

import (
	"fmt"
	"testing"
	"time"
)

// A session that moves never restores a permission that its connection has been denied.
func TestMoveDoesNotRestoreRights(t *testing.T) {
	for name, faults := range map[string][]Fault{
		"failover":     {{Kind: kill, From: 1, At: 4 * time.Second, For: 2 * time.Second}},
		"planned move": {{Kind: restart, From: 1, At: 4 * time.Second, For: 2 * time.Second}},
		"failover with a slow link": {
			{Kind: slow, From: 0, To: 2, At: 2 * time.Second, For: 4 * time.Second, By: 400 * time.Millisecond},
			{Kind: kill, From: 1, At: 3100 * time.Millisecond, For: 3 * time.Second},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p := &Plan{Seed: 1, Nodes: 3, Length: 5 * time.Second, Faults: faults}
			for i := range 12 {
				p.Clients = append(p.Clients, PlannedClient{
					Name: fmt.Sprint("user", i), Role: demotedUser, Node: 2 * (i % 2), QoS: 1, Topic: "door", Persistent: true,
					Interval: 20 * time.Millisecond, OnlineFor: time.Duration(2850+20*i) * time.Millisecond,
				})
			}
			if s := run(t, p); len(s.Violations) > 0 {
				t.Error(s)
			}
		})
	}
}
