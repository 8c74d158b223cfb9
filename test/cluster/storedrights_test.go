package cluster

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// rightsRig is a node with a connected client, door, which has subscribed to cmd/#. Its session has
// room for few messages.
type rightsRig struct {
	*nodes
	door *wire.Conn
}

// newRightsRig lets each client publish, and receive cmd/ followed by its ID.
func newRightsRig(t *testing.T, settings ...string) *rightsRig {
	tier.SkipInGate(t, "restarts a real node")
	const rules = `rules: [{allow: publish, clients: backend}, {allow: subscribe, topics: ["cmd/%c"]},
  {groups: guards, allow: subscribe, topics: [alerts]}]`
	file := filepath.Join(t.TempDir(), "rules.yaml")
	if err := os.WriteFile(file, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	r := &rightsRig{nodes: start(t, 1, append(settings, "access.rules="+file, "limits.max_queued_messages=2", "limits.max_burst_messages=2")...)}
	r.callAPI(within(t), 0, "PUT", "/api/v1/users/anna", `{"password":"a"}`)
	r.door = r.resume("door")
	r.door.Subscribe("cmd/#", 1)
	r.door.Subscribe("cmd/door", 1) // for awaitCommit
	return r
}

func (r *rightsRig) resume(id string) *wire.Conn {
	c := wire.Dial(r.t, wire.TCP, r.addr(0), wire.V311, id)
	c.Join(wire.Connect{ClientID: id, Username: new("anna"), Password: new("a")})
	return c
}

// checkAfterCrash checks that the restored session accepts a message on one topic, and that
// messages on another do not displace it.
func (r *rightsRig) checkAfterCrash(allowed, forbidden string) {
	r.kill(0)
	r.up(0)
	backend := r.resume("backend")
	backend.Publish(wire.Publish{Topic: allowed, Payload: "x", QoS: 1})
	for range 20 {
		backend.Publish(wire.Publish{Topic: forbidden, Payload: "x", QoS: 1})
	}
	r.resume("door").Deliver(allowed, "x")
}

// awaitCommit waits until the earlier changes to door's session are on disk.
func (r *rightsRig) awaitCommit() {
	r.door.Unsubscribe("cmd/door")
}

func TestStoredRightsFollowGroups(t *testing.T) {
	r := newRightsRig(t)
	r.callAPI(within(t), 0, "PUT", "/api/v1/users/anna", `{"groups":["guards"]}`)
	r.door.Subscribe("alerts", 1)
	r.checkAfterCrash("alerts", "cmd/gate")
}

func TestStoredRightsFollowPostgreSQL(t *testing.T) {
	tier.SkipInGate(t, "restarts a real node")
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE acl (topic text)")
	for name, refresh := range map[string]func(*rightsRig){
		"subscribe":  func(r *rightsRig) { r.door.Subscribe("cmd/all", 1) },
		"publish":    func(r *rightsRig) { r.door.Publish(wire.Publish{Topic: "status", QoS: 1}) },
		"invalidate": func(r *rightsRig) { r.callAPI(within(t), 0, "POST", "/api/v1/access/invalidate?user=anna", "") },
	} {
		t.Run(name, func(t *testing.T) {
			db.Query("TRUNCATE acl; INSERT INTO acl VALUES ('status')")
			r := newRightsRig(t, "access.cache.ttl=1s", "access.postgresql.url="+db.URL(),
				"access.postgresql.acl_query=SELECT 'allow' AS permission, 'all' AS action, topic FROM acl")
			db.Query("INSERT INTO acl VALUES ('cmd/all')")
			time.Sleep(1100 * time.Millisecond) // the cached rows expire
			refresh(r)
			r.awaitCommit()
			r.checkAfterCrash("cmd/all", "cmd/gate")
		})
	}
}

func TestStoredRightsFollowHTTP(t *testing.T) {
	var allowed atomic.Value
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		var in struct{ Topic string }
		result := "deny"
		if json.NewDecoder(request.Body).Decode(&in) == nil && in.Topic == allowed.Load() {
			result = "allow"
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"result": %q}`, result)
	}))
	t.Cleanup(service.Close)
	setting := "access.authorization.http.url=" + service.URL

	t.Run("granted", func(t *testing.T) {
		allowed.Store("cmd/all")
		r := newRightsRig(t, setting)
		r.door.Subscribe("cmd/all", 1)
		r.checkAfterCrash("cmd/all", "cmd/gate")
	})
	t.Run("revoked", func(t *testing.T) {
		allowed.Store("cmd/#")
		r := newRightsRig(t, setting)
		allowed.Store("")
		r.callAPI(within(t), 0, "POST", "/api/v1/access/invalidate?user=anna", "")
		r.awaitCommit()
		r.checkAfterCrash("cmd/door", "cmd/gate")
	})
	t.Run("denied subscription", func(t *testing.T) {
		allowed.Store("alerts")
		r := newRightsRig(t, setting)
		r.door.Subscribe("alerts", 1)
		r.door.Unsubscribe("cmd/#")
		r.door = r.resume("door") // this connection has no restricted subscription
		allowed.Store("")
		r.callAPI(within(t), 0, "POST", "/api/v1/access/invalidate?user=anna", "")
		r.door.Subscribe("cmd/door", 1)
		r.checkAfterCrash("cmd/door", "alerts")
	})
}
