package cluster

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A client cannot take over another user's connection by using its client ID, even from another
// node or during a network partition.
func TestClientIDOfAnotherUserIsProtected(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "limits.refusal_delay=0s")
	ctx := within(t)
	c.callAPI(ctx, 0, "PUT", "/api/v1/users/anna", `{"password":"anna"}`)
	c.callAPI(ctx, 0, "PUT", "/api/v1/users/bob", `{"password":"bob"}`)
	for i := range c.list {
		c.admits(ctx, i, "bob", "bob", true)
	}
	connect := func(user string, node int, id string, kept bool) (*client.Client, error) {
		o := client.Options{ClientID: id, CleanStart: !kept, Username: user, Password: []byte(user)}
		if kept {
			o.Properties.Has, o.Properties.SessionExpiry = o.Properties.Has.With(mqtt.PropSessionExpiry), 60
		}
		l, err := c.connect(ctx, node, o)
		if err == nil {
			t.Cleanup(func() { _ = l.Close() })
		}
		return l, err
	}
	anna := func(id string, kept bool) *client.Client {
		t.Helper()
		l, err := connect("anna", 0, id, kept)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	lives := func(l *client.Client, what string) {
		t.Helper()
		if err := l.SubscribeTo(ctx, 1, "a"); err != nil {
			t.Errorf("%s: the connection of who was there first ended: %v", what, err)
		}
	}
	for _, kept := range [][2]bool{{false, false}, {false, true}, {true, false}, {true, true}} {
		for node := range c.list {
			what := fmt.Sprintf("at node %d, sessions kept: %v", node+1, kept)
			first := anna(what, kept[0])
			_, err := connect("bob", node, what, kept[1])
			if r, ok := errors.AsType[*client.ConnectRefusedError](err); !ok || r.Connack.Code != mqtt.ClientIdentifierNotValid {
				t.Errorf("%s: the other user is answered %v", what, err)
			}
			lives(first, what)
			// The same user may take over the session.
			if next, err := connect("anna", node, what, kept[0]); err != nil {
				t.Errorf("%s: the same user is answered %v", what, err)
			} else {
				<-first.Done()
				lives(next, what)
			}
		}
	}
	for try := 0; ; try++ {
		what := fmt.Sprint("while nobody could ask, ", try)
		first := anna(what, false)
		began := time.Now()
		c.list[0].Pause()
		second, err := connect("bob", 1, what, false)
		c.list[0].Resume()
		if time.Since(began) > 2*time.Second { // the paused node may have been declared dead
			continue
		}
		met := time.Now()
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		select {
		case <-second.Done():
		case <-ctx.Done():
			t.Fatal("two users are connected with one identifier")
		}
		t.Logf("the later connection ended %v after the nodes could talk again", time.Since(met).Round(time.Millisecond))
		lives(first, what)
		return
	}
}
