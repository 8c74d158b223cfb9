package admin_test

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// readMetrics returns the sum of each metric over its labels, without the prefix millrace_.
func readMetrics(r *nodetest.Admin) map[string]int {
	r.T.Helper()
	response, err := http.Get(r.Base + "/metrics")
	if err != nil {
		r.T.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		r.T.Fatal(err)
	}
	sums := map[string]int{}
	for line := range strings.Lines(string(text)) {
		if line, ok := strings.CutPrefix(strings.TrimSpace(line), "millrace_"); ok {
			value, _ := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
			sums[line[:strings.IndexAny(line, "{ ")]] += int(value)
		}
	}
	return sums
}

// expectGauges waits until the gauges match the given numbers of online and offline clients, each
// with the subscriptions of churnClients, and checks that the admin API agrees.
func expectGauges(r *nodetest.Admin, step string, online, offline, retained int) {
	r.T.Helper()
	want := map[string]int{
		"connections": online, "listener_connections": online, "clients_connected": online, "queue_group_members": online,
		"sessions": online + offline, "subscriptions": 3 * (online + offline), "retained_messages": retained,
		"queues": 2, "queue_depth": 2, "one_queue_depth": 2, "queue_partitions": 2,
		"logins_pending": 0, "connect_queue_length": 0, "messages_awaiting_home": 0, "broadcasts_pending": 0,
	}
	got := map[string]int{}
	for end := time.Now().Add(wire.Timeout / 4); !maps.Equal(got, want); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			r.T.Fatalf("%s:\n got %v\nwant %v", step, got, want)
		}
		metrics := readMetrics(r)
		for name := range want {
			got[name] = metrics[name]
		}
	}
	for name, path := range map[string]string{"sessions": "clients", "subscriptions": "subscriptions", "retained_messages": "retained?under=state/", "queues": "queues"} {
		if listed := len(items(r, "/api/v1/"+path)); listed != got[name] {
			r.T.Errorf("%s: gauge %s is %d, but the API lists %d", step, name, got[name], listed)
		}
	}
}

// churnClients connects six clients with persistent sessions twice, so that the second connection
// takes over the first. It returns the second connections.
func churnClients(r *nodetest.Admin) (all []*wire.Conn) {
	for i := range 12 {
		id := fmt.Sprint("d", i%6)
		c := wire.Dial(r.T, wire.TCP, r.MQTT, wire.V5, id)
		c.Join(wire.Connect{ClientID: id, Clean: i%4 == 0, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 300)}})
		for _, filter := range []string{id + "/#", "$share/g/work", "$queue/jobs", "$queue/jobs", "temporary", "$share/h/$queue/jobs"} {
			c.Subscribe(filter, 1)
		}
		c.Unsubscribe("temporary")
		c.Unsubscribe("$share/h/$queue/jobs")
		c.Publish(wire.Publish{Topic: "state/" + id, Payload: "x", QoS: 1, Retain: true})
		all = append(all, c)
	}
	return all[6:]
}

func TestGaugesMatchRecountAfterChurn(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		for _, name := range []string{"jobs", "backlog"} {
			r.Want(201, "POST", "/api/v1/queues", `{"name":"`+name+`","settings":{"partitions":1}}`)
		}
		for range 2 {
			r.Want(201, "POST", "/api/v1/queues/backlog/messages", `{"payload":"x"}`)
		}
		clients := churnClients(r)
		expectGauges(r, "after takeovers", 6, 0, 6)
		clients[0].Close()
		expectGauges(r, "after a disconnect", 5, 1, 6)
	})
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		expectGauges(r, "after a restart", 0, 6, 6)
		clients := churnClients(r)
		expectGauges(r, "after the clients returned", 6, 0, 6)
		for i, c := range clients {
			c.Publish(wire.Publish{Topic: fmt.Sprint("state/d", i), QoS: 1, Retain: true})
			c.Leave(wire.Num(wire.SessionExpiry, 0))
		}
		expectGauges(r, "after all sessions ended", 0, 0, 0)
	})
}
