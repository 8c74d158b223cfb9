package cluster

import (
	"net/url"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// equal waits until all replicas of every log have caught up, and fails the test unless they are
// byte-for-byte identical. It returns the number of entries in the queue's logs.
func (no *nodes) equal(queue string) (entries uint64) {
	no.t.Helper()
	began := time.Now()
	defer func() { no.t.Logf("comparing the replicas took %v", time.Since(began).Round(time.Millisecond)) }()
	ctx := within(no.t)
	var places []string // the position that the comparison reached in each log
	for after := ""; ; {
		var page adminapi.Page[replicas.ReplicaComparison]
		err := get(ctx, "http://"+no.admin[0]+"/api/v1/cluster/check"+after, &page)
		if err != nil {
			no.t.Fatal(err)
		}
		whole := true
		for i := range page.Items {
			l := &page.Items[i]
			for _, r := range l.Replicas {
				if r.Differs > 0 {
					no.t.Fatalf("%s: node %d has something else than the leader from entry %d on", l.Log, r.Node, r.Differs)
				}
				whole = whole && r.Lag == 0
			}
			whole = whole && l.Same()
		}
		if !whole {
			if ctx.Err() != nil {
				no.t.Fatalf("some replicas lack something: %+v", page.Items)
			}
			time.Sleep(20 * time.Millisecond)
			continue // retry the same page
		}
		for i := range page.Items {
			if places = append(places, page.Items[i].Position); strings.HasPrefix(page.Items[i].Log, queue+"/") {
				entries += page.Items[i].Entries
			}
		}
		if page.Next == "" {
			break
		}
		after = "?after=" + url.QueryEscape(page.Next)
	}
	var page adminapi.Page[replicas.ReplicaComparison]
	if err := get(ctx, "http://"+no.admin[1]+"/api/v1/cluster/check?since="+strings.Join(places, ","), &page); err != nil {
		no.t.Fatal(err)
	}
	var again uint64
	for i := range page.Items {
		if strings.HasPrefix(page.Items[i].Log, queue+"/") {
			again += page.Items[i].Entries
		}
	}
	if again > entries/2 {
		no.t.Errorf("%d entries of %d were compared again", again, entries)
	}
	return entries
}
