package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// The last disconnect of a persistent session survives the loss of its owner, and a restart of all
// nodes. A client that is lost with its node gets the reason "node down", wherever its session was.
// A client that stays connected keeps the time of its connect.
func TestLastSeenSurvivesFailures(t *testing.T) {
	tier.SkipInGate(t, "kills and restarts real nodes")
	const each = 20
	c, ctx := start(t, 3), within(t)
	connect := func(node int, id string) *client.Client {
		o := client.Options{ClientID: id}
		o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
		x, err := c.connect(ctx, node, o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = x.Close() })
		return x
	}
	for i := range each {
		connect(2, fmt.Sprint("seen-stays-", i))
		connect(0, fmt.Sprint("seen-survives-", i))
		_ = connect(2, fmt.Sprint("seen-leaves-", i)).Close()
	}
	// await waits until all clients pass a check against their previous state.
	var previous []adminapi.Client
	await := func(isRight func(now, before *adminapi.Client) bool) {
		t.Helper()
		eventually(t, func(ctx context.Context) error {
			var page adminapi.Page[adminapi.Client]
			if err := get(ctx, "http://"+c.admin[0]+"/api/v1/clients?id=seen-", &page); err != nil || len(page.Items) != 3*each {
				return fmt.Errorf("%d clients: %v", len(page.Items), err)
			}
			if previous == nil {
				previous = page.Items
			}
			for i := range page.Items {
				if now, before := &page.Items[i], &previous[i]; !isRight(now, before) {
					return fmt.Errorf("got %+v after %+v", now, before)
				}
			}
			previous = page.Items
			return nil
		})
	}
	// commit waits until the delayed writes of all shards are stored, by writing after them.
	commit := func() {
		for i, written := 0, map[int]bool{}; len(written) < sessionstore.Shards; i++ {
			if id := fmt.Sprint("other-", i); !written[sessionstore.ShardOf(id)] {
				written[sessionstore.ShardOf(id)] = true
				_ = connect(0, id).Close()
			}
		}
	}
	unchanged := func(now, before *adminapi.Client) bool {
		return !now.Connected && now.Reason == before.Reason && now.Address == before.Address && isClose(now.Since, before.Since)
	}
	await(func(now, _ *adminapi.Client) bool {
		return now.Address != "" && now.Connected != strings.HasPrefix(now.ID, "seen-leaves")
	})
	commit()
	c.kill(2)
	await(func(now, before *adminapi.Client) bool {
		if !before.Connected {
			return unchanged(now, before)
		}
		if strings.HasPrefix(now.ID, "seen-survives") { // only whole seconds are stored
			return now.Connected && now.Since <= before.Since
		}
		return now.Reason == "node down" && now.Address == before.Address && now.Since > before.Since
	})
	commit()
	c.kill(0, 1)
	c.up(0, 1, 2)
	await(func(now, before *adminapi.Client) bool {
		return unchanged(now, before) || before.Connected && now.Reason == "node down" && now.Address == before.Address
	})
}

// isClose reports whether two timestamps are equal, apart from the nodes' clock corrections.
func isClose(a, b string) bool {
	x, _ := time.Parse(time.RFC3339, a)
	y, err := time.Parse(time.RFC3339, b)
	return err == nil && x.Sub(y).Abs() < 100*time.Millisecond
}
