package insight

import (
	"fmt"
	"testing"
)

// A client that reconnects in a loop keeps only its newest connections, and evicts no other client.
func TestRecentConnectionsOfAFlappingClient(t *testing.T) {
	r := NewRecentConnections()
	const quiet, connects = 500, 100_000
	for i := range quiet {
		r.Record(fmt.Sprint("quiet", i), EndedConnection{Since: int64(i)})
	}
	for i := range int64(connects) {
		r.Record("flapping", EndedConnection{Since: i})
	}
	if list := r.List("flapping"); len(list) != connectionsPerClient || list[0].Since != connects-1 {
		t.Errorf("the flapping client has %+v", list)
	}
	for i := range quiet {
		if list := r.List(fmt.Sprint("quiet", i)); len(list) != 1 || list[0].Since != int64(i) {
			t.Fatalf("client %d has %+v", i, list)
		}
	}
}

func TestRecentConnectionsAreBounded(t *testing.T) {
	r := NewRecentConnections()
	for i := range 100_000 {
		r.Record(fmt.Sprint(i), EndedConnection{})
	}
	for i := range r.buckets {
		if n := cap(r.buckets[i].list); n > connectionsPerBucket {
			t.Fatalf("a bucket has room for %d connections", n)
		}
	}
	if len(r.List("0")) != 0 || len(r.List("99999")) != 1 {
		t.Error("the oldest connections were not the ones evicted")
	}
}
