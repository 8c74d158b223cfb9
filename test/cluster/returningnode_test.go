package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A node that was declared dead returns while its wills are being published. New connections must
// not keep it from starting its next epoch, because each of them would get its will.
func TestReturningNodeSettlesWhileClientsConnect(t *testing.T) {
	tier.SkipInGate(t, "connects thousands of clients and pauses a node")
	c := start(t, 3, "node.loops=1")
	join := func(id string) (*wire.Conn, error) {
		conn := wire.Dial(t, wire.TCP, c.addr(2), wire.V5, id)
		conn.Write(wire.Connect{Version: wire.V5, ClientID: id, Clean: true, Will: &wire.Will{Topic: "gone/" + id}}.Bytes())
		_, err := conn.ReadWithin(testTimeout)
		return conn, err
	}
	watcher := joinClean(t, c.addr(0), "watcher", "")
	watcher.Subscribe("gone/#", 0)
	var old *wire.Conn
	for i := range 3000 {
		old, _ = join(fmt.Sprint("old", i))
	}
	old.Subscribe("barrier", 0)
	c.list[2].Pause()
	if _, err := watcher.ReadWithin(testTimeout); err != nil {
		t.Fatal(err)
	}
	c.list[2].Resume()
	for i := range 3000 {
		_, _ = join(fmt.Sprint("new", i)) // the node may close it together with the old ones
		if _, err := old.ReadWithin(2 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
	}
	t.Error("the node still serves clients whose wills have been published")
}

// A removal can be slow, or blocked by a failed node. The leaving node serves clients meanwhile.
func TestLeavingNodeAppliesAdminChanges(t *testing.T) {
	tier.SkipInGate(t, "starts four nodes")
	c := start(t, 4, "limits.refusal_delay=0s")
	first, leaving := c.indexOfNode(t, 1), c.indexOfNode(t, 4)
	c.kill(c.indexOfNode(t, 2))
	removal, stop := context.WithCancel(within(t))
	defer stop()
	go func() {
		_, _, _ = request(removal, http.MethodDelete, "http://"+c.admin[first]+"/api/v1/cluster/nodes/4", "")
	}()
	eventually(t, func(ctx context.Context) error {
		var moves replicas.PendingMoves
		err := get(ctx, "http://"+c.admin[first]+"/api/v1/cluster/moves", &moves)
		if err == nil && moves.Replicas == 0 {
			return errors.New("the removal has not begun")
		}
		return err
	})
	c.callAPI(within(t), first, http.MethodPut, "/api/v1/bans/client/first", "{}") // a barrier
	c.callAPI(within(t), first, http.MethodPut, "/api/v1/bans/client/intruder", "{}")
	if _, ack := c.tryJoin(t, leaving, wire.Connect{Version: wire.V5, ClientID: "intruder", Clean: true}); mqtt.ReasonCode(ack.Code) != mqtt.Banned {
		t.Errorf("the leaving node responds with %v", ack)
	}
}
