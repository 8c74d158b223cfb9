package listener

import (
	"net"
	"testing"
	"time"
)

func TestLowPriorityConnectionsLeaveAReserve(t *testing.T) {
	all := NewUnauthenticatedConns(4, 4)
	flood := func() {
		for range 20 {
			c, _ := net.Pipe()
			all.Add(c)
			all.MarkLowPriority(c)
		}
	}
	flood()
	admin, _ := net.Pipe()
	all.Add(admin)
	all.MarkAuthenticated(admin)
	flood()
	if err := admin.SetDeadline(time.Time{}); err != nil {
		t.Error("the authenticated connection was closed")
	}
}
