package node_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
)

// kick disconnects a new connection of a persistent session, and returns the client's state.
func (r *adminRig) kick(id string) map[string]any {
	r.t.Helper()
	c, path := r.dial(id), "/api/v1/clients/"+id
	address := r.want(200, "GET", path, nil, "connected=true", "reason=<nil>")["address"]
	r.want(204, "DELETE", path, nil)
	<-c.Done()
	return r.want(200, "GET", path, nil, "connected=false", "reason=kicked", fmt.Sprint("address=", address))
}

func TestClientsAreFilteredByLastSeen(t *testing.T) {
	for _, durable := range []bool{true, false} {
		r := adminNode(t, func(c *millrace.Config) { c.Sessions.Durable = durable })
		r.dial("online")
		r.kick("offline")
		last := r.kick("offline")
		for query, want := range map[string]int{
			"offline_for=0s": 1, "offline_for=1h": 0, "offline_within=1h": 1, "offline_within=1h&offline_for=30m": 0, "offline_for=100000d": 0,
			"offline_within=1h&connected=true": 0, "address=127.0.0.1": 2, "address=10.0.0.0/8": 0,
		} {
			if got := len(r.items("/api/v1/clients?" + query)); got != want {
				t.Errorf("durable %t, %s: %d clients, want %d", durable, query, got, want)
			}
		}
		past := r.items("/api/v1/clients/offline/connections")
		if len(past) != 2 || past[0]["address"] != last["address"] || past[0]["until"] != last["since"] || past[0]["reason"] != "kicked" {
			t.Errorf("durable %t: the connections are %v, and the client is %v", durable, past, last)
		}
		if text := fmt.Sprint(r.want(400, "GET", "/api/v1/clients?offline_for=long", nil)); !strings.Contains(text, "offline_for") {
			t.Errorf("the error does not name the parameter: %s", text)
		}
	}
}
