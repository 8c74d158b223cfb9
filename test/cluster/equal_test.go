package cluster

import (
	"net/url"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/replicas"
)

// equal waits until every replica of every log has everything that any has, and fails if they do
// not hold the same, byte by byte. It gives how many entries those of the queue have.
func (c *nodes) equal(queue string) (entries uint64) {
	c.t.Helper()
	began := time.Now()
	defer func() { c.t.Logf("comparing the replicas took %v", time.Since(began).Round(time.Millisecond)) }()
	ctx := within(c.t)
	var places []string // where the comparison of each log has stopped
	for after := ""; ; {
		var page admin.Page[replicas.ReplicaComparison]
		err := get(ctx, "http://"+c.admin[0]+"/api/v1/cluster/check"+after, &page)
		if err != nil {
			c.t.Fatal(err)
		}
		whole := true
		for i := range page.Items {
			l := &page.Items[i]
			for _, r := range l.Replicas {
				if r.Differs > 0 {
					c.t.Fatalf("%s: node %d has something else than the leader from entry %d on", l.Log, r.Node, r.Differs)
				}
				whole = whole && r.Lacks == 0
			}
			whole = whole && l.Same()
		}
		if !whole {
			if ctx.Err() != nil {
				c.t.Fatalf("some replicas lack something: %+v", page.Items)
			}
			time.Sleep(20 * time.Millisecond)
			continue // the same page
		}
		for i := range page.Items {
			if places = append(places, page.Items[i].Place); strings.HasPrefix(page.Items[i].Log, queue+"/") {
				entries += page.Items[i].Entries
			}
		}
		if page.Next == "" {
			break
		}
		after = "?after=" + url.QueryEscape(page.Next)
	}
	var page admin.Page[replicas.ReplicaComparison]
	if err := get(ctx, "http://"+c.admin[1]+"/api/v1/cluster/check?since="+strings.Join(places, ","), &page); err != nil {
		c.t.Fatal(err)
	}
	var again uint64
	for i := range page.Items {
		if strings.HasPrefix(page.Items[i].Log, queue+"/") {
			again += page.Items[i].Entries
		}
	}
	if again > entries/2 {
		c.t.Errorf("%d entries of %d were compared again", again, entries)
	}
	return entries
}
