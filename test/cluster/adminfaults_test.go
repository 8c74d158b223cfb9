package cluster

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// changeWithoutOther repeats a request during a failover. The response must name the other node.
func (r *adminRig) changeWithoutOther(token, operation, body string) {
	r.t.Helper()
	var got adminResponse
	eventually(r.t, func(context.Context) error {
		got = r.send(r.by, token, operation, body)
		if got.status == http.StatusServiceUnavailable {
			return fmt.Errorf("%s: %+v", operation, got)
		}
		return nil
	})
	if want := fmt.Sprint("n", r.other+1); got.status/100 != 2 || !strings.Contains(got.unconfirmed, want) {
		r.t.Errorf("%s: got %+v, want success with %s unconfirmed", operation, got, want)
	}
}

func TestNodeAppliesMissedAdminChanges(t *testing.T) {
	t.Run("frozen", func(t *testing.T) {
		r := newAdminRig(t, 3, 0)
		r.checkMissedChanges(r.c.list[r.other].Pause, r.c.list[r.other].Resume)
	})
	t.Run("down", func(t *testing.T) {
		tier.SkipInGate(t, "restarts a real node")
		r := newAdminRig(t, 3, 0)
		r.checkMissedChanges(func() { r.c.kill(r.other) }, func() { r.c.up(r.other) })
	})
}

func (r *adminRig) checkMissedChanges(fail, restore func()) {
	r.change("PUT users/anna", `{"password": "a", "groups": ["millrace-viewer"]}`)
	login := decodeAs[adminapi.LoggedIn](r, r.change("POST login", `{"user": "anna", "password": "a"}`))
	r.expectToken(login.Token, http.StatusOK)
	r.expectLogin("external", "secret", true)
	retain := func(topic string) {
		c := r.join(r.by, wire.Connect{ClientID: "anna", Clean: true, Username: new("anna"), Password: new("a")})
		c.Publish(wire.Publish{Topic: topic, Payload: "command", QoS: 1, Retain: true})
	}
	retain("open/before")

	fail()
	r.revoked.Store(true)
	r.changeWithoutOther("", "PUT bans/user/anna", `{"purge": true}`)
	r.changeWithoutOther("", "DELETE bans/user/anna", "")
	r.changeWithoutOther("", "POST access/invalidate?user=external", "")
	r.changeWithoutOther(login.Token, "DELETE login", "")
	if out, ok := r.c.command(within(r.t), r.by, "client", "ban", "x"); !ok || !strings.Contains(out, "not confirmed by") || !strings.Contains(out, fmt.Sprint("n", r.other+1)) {
		r.t.Errorf("the command does not succeed and name the node: %s", out)
	}
	retain("open/after")
	restore()

	r.await("retained/message?topic=open/after", "command")
	eventually(r.t, func(context.Context) error { // a node that confirms a change has caught up
		if got := r.send(r.by, "", "PUT bans/client/y", "{}"); got.status != http.StatusOK || got.unconfirmed != "" {
			return fmt.Errorf("got %+v", got)
		}
		return nil
	})
	r.expect("retained/message?topic=open/before", "not_found")
	r.expectToken(login.Token, http.StatusUnauthorized)
	r.expectLogin("external", "secret", false)
	reader := r.join(r.other, wire.Connect{ClientID: "reader", Clean: true})
	reader.Subscribe("open/after", 1)
	reader.Deliver("open/after", "command")
}

func TestSessionDeletionNeedsQuorum(t *testing.T) {
	tier.SkipInGate(t, "waits for requests to frozen nodes to time out")
	r := newAdminRig(t, 3, 0)
	var id string
	for i := 0; ; i++ {
		id = fmt.Sprint("valve", i)
		r.join(r.by, wire.Connect{ClientID: id}).Leave()
		r.await("clients/"+id, `"connected":false`)
		if strings.Contains(r.read(fmt.Sprintf("sessions?id=%s&node=n%d", id, r.by+1)), id) {
			break // the node owns this session
		}
	}
	r.c.list[r.other].Pause()
	r.c.list[r.last].Pause()
	for range 2 { // the second attempt finds no session in memory, which proves nothing
		if got := r.send(r.by, "", "DELETE sessions/"+id, ""); got.status != http.StatusServiceUnavailable {
			t.Errorf("got %+v, want status 503", got)
		}
	}
	r.c.kill(r.other, r.last)
}

func TestNodeFrozenDuringRemovalAcknowledgesNothing(t *testing.T) {
	tier.SkipInGate(t, "moves the replicas of a real node")
	r := newAdminRig(t, 4, 0)
	var publishers []*wire.Conn
	for i := range 4 {
		publishers = append(publishers, r.join(r.last, wire.Connect{ClientID: fmt.Sprint("p", i), Clean: true}))
	}
	r.c.list[r.last].Pause()
	eventually(t, func(context.Context) error {
		if got := r.send(r.by, "", "DELETE cluster/nodes/3", ""); got.status != http.StatusNoContent {
			return fmt.Errorf("got %+v", got)
		}
		return nil
	})
	for i, c := range publishers {
		c.Write(wire.Publish{Topic: "open/lost", Payload: "x", ID: 1, QoS: byte(1 + i%2), Retain: i >= 2}.Bytes(wire.V311))
	}
	r.c.list[r.last].Resume()
	for _, c := range publishers {
		if got := c.Closed(); len(got) > 0 {
			t.Errorf("the removed node sent %v", got)
		}
	}
	r.c.list[r.last].Stop()
}

// A node that cannot confirm its membership after a pause continues as in a network partition.
func TestIsolatedNodeAcknowledgesAfterPause(t *testing.T) {
	tier.SkipInGate(t, "waits for the membership check to time out")
	r := newAdminRig(t, 3, 0)
	c := r.join(r.by, wire.Connect{ClientID: "p", Clean: true})
	for _, n := range r.c.list {
		n.Pause()
	}
	time.Sleep(time.Second) // longer than the lease
	c.Write(wire.Publish{Topic: "open/alone", Payload: "x", ID: 1, QoS: 1, Retain: true}.Bytes(wire.V311))
	r.c.list[r.by].Resume()
	c.Expect(wire.PUBACK)
	r.c.kill(r.other, r.last)
}

// While shards move, a list has every session or is marked as incomplete.
func TestListsCoverMovingShards(t *testing.T) {
	tier.SkipInGate(t, "moves shards over slow links")
	const sessions = 40
	r := newAdminRig(t, 3, 10*time.Millisecond)
	for i := range sessions {
		c := r.join(r.by, wire.Connect{ClientID: fmt.Sprint("device", i)})
		c.Subscribe("open/x", 1)
		c.Leave()
	}
	for round := range 6 {
		r.change("POST cluster/transfer", fmt.Sprintf(`{"from": %d}`, 1+round%3))
		path := []string{"sessions", "subscriptions"}[round%2]
		for range 8 {
			page := decodeAs[adminapi.Page[any]](r, r.read(path))
			if len(page.Items) < sessions && len(page.Missing) == 0 {
				t.Errorf("the list of %s has %d of %d items, and is not marked as incomplete", path, len(page.Items), sessions)
			}
		}
	}
}
