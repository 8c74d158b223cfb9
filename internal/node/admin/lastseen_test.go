package admin_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// kick disconnects a new connection of a persistent session, and returns the client's state.
func kick(r *nodetest.Admin, id string) map[string]any {
	r.T.Helper()
	c, path := dial(r, id), "/api/v1/clients/"+id
	address := r.Want(200, "GET", path, nil, "connected=true", "reason=<nil>")["address"]
	r.Want(204, "DELETE", path, nil)
	<-c.Done()
	return r.Want(200, "GET", path, nil, "connected=false", "reason=kicked", fmt.Sprint("address=", address))
}

func TestClientsAreFilteredByLastSeen(t *testing.T) {
	for _, durable := range []bool{true, false} {
		r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Sessions.Durable = durable })
		dial(r, "online")
		kick(r, "offline")
		last := kick(r, "offline")
		for query, want := range map[string]int{
			"offline_for=0s": 1, "offline_for=1h": 0, "offline_within=1h": 1, "offline_within=1h&offline_for=30m": 0, "offline_for=100000d": 0,
			"offline_within=1h&connected=true": 0, "address=127.0.0.1": 2, "address=10.0.0.0/8": 0,
		} {
			if got := len(items(r, "/api/v1/clients?"+query)); got != want {
				t.Errorf("durable %t, %s: %d clients, want %d", durable, query, got, want)
			}
		}
		past := items(r, "/api/v1/clients/offline/connections")
		if len(past) != 2 || past[0]["address"] != last["address"] || past[0]["until"] != last["since"] || past[0]["reason"] != "kicked" {
			t.Errorf("durable %t: the connections are %v, and the client is %v", durable, past, last)
		}
		if text := fmt.Sprint(r.Want(400, "GET", "/api/v1/clients?offline_for=long", nil)); !strings.Contains(text, "offline_for") {
			t.Errorf("the error does not name the parameter: %s", text)
		}
	}
}
