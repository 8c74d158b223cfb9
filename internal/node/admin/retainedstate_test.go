package admin_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// The pages come from two processes' stores, as behind a load balancer.
func TestRetainedPagesHavePayloadsAndTimes(t *testing.T) {
	nodes, began := []*nodetest.Rig{nodetest.NewRigWithoutRules(t), nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.History.Enabled = false })}, time.Now()
	const count = 50
	payload := strings.Repeat("x", 100<<10)
	for _, r := range nodes {
		device := r.JoinDevice("anna", "d")
		for i := range count {
			device.Publish(wire.Publish{Topic: fmt.Sprint("state/", i), Payload: payload, QoS: 1, Retain: true})
		}
	}
	seen := map[string]bool{}
	for i, query := 0, (url.Values{"filter": {"state/#"}}); i < count; i++ {
		page := nodetest.DecodeResponse[adminapi.Page[adminapi.RetainedMessage]](nodes[i%2], "", "GET retained/messages?"+query.Encode())
		for _, m := range page.Items {
			at, _ := time.Parse(time.RFC3339, m.Time)
			if seen[m.Topic] || *m.Payload != payload || at.Before(began.Add(-time.Second)) || len(page.Items) > 11 {
				t.Fatalf("page %d of %d messages has %+v", i, len(page.Items), m.RetainedTopic)
			}
			seen[m.Topic] = true
		}
		if query.Set("after", page.Next); page.Next == "" {
			break
		}
	}
	if len(seen) != count {
		t.Errorf("got %d of %d messages", len(seen), count)
	}
}

func TestRetainedTimeSurvivesARestart(t *testing.T) {
	dir, times := t.TempDir(), map[string]bool{}
	for run := range 2 {
		r := &nodetest.Rig{T: t, Node: nodetest.Start(t, dir, func(c *config.Config) { c.Admin.Address = "127.0.0.1:0" })}
		if run == 0 {
			r.ExpectStatus("", `POST messages {"topic": "a", "payload": "x", "retain": true}`, http.StatusOK)
		}
		times[nodetest.DecodeResponse[adminapi.RetainedMessage](r, "", "GET retained/message?topic=a").Time] = true
		if err := r.Stop(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	var all []time.Time
	for text := range times {
		at, err := time.Parse(time.RFC3339, text)
		if all = append(all, at); err != nil || at.Sub(all[0]).Abs() > 100*time.Millisecond {
			t.Errorf("got the times %v", times)
		}
	}
}

func TestRetainedExpiryAppliesOnlyToTheStore(t *testing.T) {
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
		c.MQTT.RetainedExpiry = []string{"commands/kept=0", "commands/# = 1s"}
	})
	r.JoinDevice("anna", "d").Leave()
	for _, topic := range []string{"commands/kept", "other", "commands/d"} {
		r.ExpectStatus("", `POST messages {"topic": "`+topic+`", "payload": "x", "retain": true}`, http.StatusOK)
	}
	r.AwaitResponse("GET retained/messages?filter=commands/d", `"items":[]`)
	if got := r.ExpectStatus("", "GET retained/messages?filter=%23", http.StatusOK); strings.Count(got, `"topic"`) != 2 || strings.Contains(got, "expires") {
		t.Errorf("got %s", got)
	}
	r.Join(wire.Connect{ClientID: "d", Username: new("anna"), Password: new("anna")}).Deliver("commands/d", "x")
}
