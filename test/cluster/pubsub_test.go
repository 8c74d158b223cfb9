package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// For ordinary topics, the cluster behaves like a single broker, whichever nodes the clients
// connect to.
func TestOrdinaryTopics(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, smallCapture...)
	t.Run("publish on one node, subscribe on another", c.acrossNodes)
	t.Run("one client identifier, one connection", c.oneConnection)
	t.Run("shared subscription", c.sharedSubscription)
	t.Run("retained", c.retained)
	t.Run("full capturing queue", c.fullCapturingQueue)
	t.Run("the last member of a group leaves a backlog", c.lastMemberLeaves)
	t.Run("any node knows all clients", c.clientsOfAll)
	t.Run("a node is silent", c.deadSubscribers)
	t.Run("a node dies with its clients", c.willsOfTheDead)
}

// When a node dies, another node publishes the will message of each of its clients once, except for
// clients that had disconnected normally.
func (no *nodes) willsOfTheDead(t *testing.T) {
	ctx := within(t)
	watch := no.client(t, ctx, 0, "")
	if err := watch.SubscribeTo(ctx, 1, "gone/+"); err != nil {
		t.Fatal(err)
	}
	const lost = 40 // several paced steps
	for i := range 2 * lost {
		l, err := no.connect(ctx, 2, client.Options{CleanStart: true, Will: &mqtt.Will{Topic: fmt.Append(nil, "gone/", i), QoS: 1, Payload: []byte("x")}})
		if err != nil {
			t.Fatal(err)
		}
		if i < lost {
			err = l.Disconnect(&mqtt.Disconnect{})
		} else {
			defer l.Close()
			// Subscribe to a filter that is new on this node. The SUBACK confirms that the other
			// nodes have learned of this client and of all earlier changes.
			err = l.SubscribeTo(ctx, 0, fmt.Sprint("x/", i))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	no.kill(2)
	got := map[string]int{}
	for range lost {
		m, err := watch.Receive(ctx)
		if err != nil {
			t.Fatalf("%v, after the wills %v", err, got)
		}
		got[string(m.Topic)]++
	}
	no.up(2)
	publish(t, ctx, watch, "gone/end", 1, "")
	if m, err := watch.Receive(ctx); err != nil || string(m.Topic) != "gone/end" {
		t.Errorf("%v, %v came after %v", err, m, got)
	}
	for i := lost; i < 2*lost; i++ {
		if got[fmt.Sprint("gone/", i)] != 1 {
			t.Errorf("the wills that came: %v", got)
		}
	}
}

// client connects to a node.
func (no *nodes) client(t testing.TB, ctx context.Context, node int, id string) *client.Client {
	t.Helper()
	l, err := no.connect(ctx, node, client.Options{CleanStart: true, ClientID: id})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func publish(t *testing.T, ctx context.Context, c *client.Client, topic string, qos byte, payload any) {
	t.Helper()
	if err := c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: qos, Payload: fmt.Append(nil, payload)}); err != nil {
		t.Fatal(err)
	}
}

// A message published on any node after a SUBACK reaches the subscriber on another node, once and
// in order, at every QoS.
func (no *nodes) acrossNodes(t *testing.T) {
	ctx := within(t)
	for round := range 9 {
		from := round % 3
		sub, pub := no.client(t, ctx, from+1, ""), no.client(t, ctx, from, "")
		topic := []string{"plant/", "$aws/things/"}[round%2] + fmt.Sprint(round)
		if err := sub.SubscribeTo(ctx, 2, topic+"/+"); err != nil {
			t.Fatal(err)
		}
		const messages = 30
		for i := range messages {
			publish(t, ctx, pub, topic+"/t", byte(i%3), i)
		}
		for i := range messages {
			m, err := sub.Receive(ctx)
			if err != nil {
				t.Fatalf("from node %d, message %d: %v", from+1, i, err)
			}
			if string(m.Payload) != fmt.Sprint(i) || m.QoS != byte(i%3) {
				t.Fatalf("from node %d: got %s at QoS %d in place of %d", from+1, m.Payload, m.QoS, i)
			}
		}
	}
}

// A client that connects to another node takes over its earlier connection. Of many concurrent
// connections, one remains.
func (no *nodes) oneConnection(t *testing.T) {
	ctx := within(t)
	var all []*client.Client
	for i := range 9 {
		all = append(all, no.client(t, ctx, i, "pump"))
		if i == 0 {
			continue
		}
		old := all[i-1]
		select {
		case <-old.Done():
		case <-ctx.Done():
			t.Fatalf("connection %d is still there after the next one", i-1)
		}
		if d, ok := errors.AsType[*client.DisconnectError](old.Err()); !ok || d.Disconnect.Code != mqtt.SessionTakenOver {
			t.Fatalf("connection %d ended with %v", i-1, old.Err())
		}
	}
	if err := all[8].SubscribeTo(ctx, 0, "there"); err != nil {
		t.Fatalf("the last connection: %v", err)
	}
}

// Every node can list the clients of the whole cluster, paginated and without duplicates, find
// their subscriptions, and disconnect them.
func (no *nodes) clientsOfAll(t *testing.T) {
	ctx := within(t)
	want, all := []string{}, map[string]*client.Client{}
	for i := range 6 {
		id := fmt.Sprint("listed-", i)
		all[id] = no.client(t, ctx, i%3, id)
		if err := all[id].SubscribeTo(ctx, 0, "listed/all"); err != nil {
			t.Fatal(err)
		}
		want = append(want, id)
	}
	for i, at := range no.admin {
		for list, id := range map[string]func(map[string]any) any{
			"clients?id=listed-":              func(item map[string]any) any { return item["id"] },
			"subscriptions?filter=listed/all": func(item map[string]any) any { return item["client"] },
		} {
			var got []string
			for after := ""; ; {
				var page adminapi.Page[map[string]any]
				if err := get(ctx, "http://"+at+"/api/v1/"+list+"&limit=2"+after, &page); err != nil || len(page.Missing) > 0 {
					t.Fatalf("%s at node %d: %v, without %v", list, i+1, err, page.Missing)
				}
				for _, item := range page.Items {
					got = append(got, fmt.Sprint(id(item)))
				}
				if page.Next == "" {
					break
				}
				after = "&after=" + url.QueryEscape(page.Next)
			}
			if slices.Sort(got); !slices.Equal(got, want) {
				t.Errorf("%s at node %d: %v", list, i+1, got)
			}
		}
		id := want[len(want)-1] // connected to a different node in two of three cases
		want = want[:len(want)-1]
		status, _, err := request(ctx, http.MethodDelete, "http://"+at+"/api/v1/clients/"+id, "")
		if err != nil {
			t.Fatal(err)
		}
		if status != http.StatusNoContent {
			t.Errorf("disconnect %s at node %d: %d", id, i+1, status)
		}
		select {
		case <-all[id].Done():
		case <-ctx.Done():
			t.Fatalf("%s is still there", id)
		}
	}
}

// Each message for a shared subscription goes to one member on any node, and every member receives
// a share.
func (no *nodes) sharedSubscription(t *testing.T) {
	ctx := within(t)
	got := make(chan string, 1000)
	members := []*client.Client{no.client(t, ctx, 0, ""), no.client(t, ctx, 1, ""), no.client(t, ctx, 1, ""), no.client(t, ctx, 2, "")}
	counts := make([]int, len(members))
	done := make(chan int, 1000)
	for i, m := range members {
		if err := m.SubscribeTo(ctx, 1, "$share/workers/jobs/#"); err != nil {
			t.Fatal(err)
		}
		go func() { // ends with the connection
			for {
				p, err := m.Receive(ctx)
				if err != nil {
					return
				}
				got <- string(p.Payload)
				done <- i
			}
		}()
	}
	const jobs = 120
	for i := range jobs {
		publish(t, ctx, members[i%4], fmt.Sprint("jobs/", i), 1, i)
	}
	seen := map[string]bool{}
	for range jobs {
		select {
		case job := <-got:
			if seen[job] {
				t.Fatalf("job %s came twice", job)
			}
			seen[job] = true
			counts[<-done]++
		case <-ctx.Done():
			t.Fatalf("%d of %d jobs came", len(seen), jobs)
		}
	}
	for i, n := range counts {
		if n < jobs/8 {
			t.Errorf("member %d got %d of %d jobs: %v", i, n, jobs, counts)
		}
	}
	_ = members[0].Disconnect(&mqtt.Disconnect{})
	publish(t, ctx, members[3], "jobs/last", 1, "last")
	if job := <-got; job != "last" {
		t.Errorf("got %s again", job)
	}
}

// A retained message is on every node when it is acknowledged. A node that was down catches up on
// changes, including cleared topics.
func (no *nodes) retained(t *testing.T) {
	ctx := within(t)
	pub := no.client(t, ctx, 0, "")
	set := func(topic string, payload string) {
		t.Helper()
		if err := pub.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1, Retain: true, Payload: []byte(payload)}); err != nil {
			t.Fatal(err)
		}
	}
	check := func(node int, want string) {
		t.Helper()
		sub := no.client(t, ctx, node, "")
		if err := sub.SubscribeTo(ctx, 1, "$iothub/+"); err != nil {
			t.Fatal(err)
		}
		publish(t, ctx, sub, "$iothub/end", 1, "end")
		got := map[string]string{}
		for got["$iothub/end"] == "" {
			m, err := sub.Receive(ctx)
			if err != nil {
				t.Fatalf("%v, after %v", err, got)
			}
			got[string(m.Topic)] = string(m.Payload)
		}
		delete(got, "$iothub/end")
		if s := fmt.Sprint(got); s != want {
			t.Errorf("node %d has %s, want %s", node+1, s, want)
		}
	}
	for i := range 20 {
		set("$iothub/a", fmt.Sprint(i))
		check(1+i%2, fmt.Sprintf("map[$iothub/a:%d]", i))
	}
	set("$iothub/b", "1")
	no.kill(2)
	set("$iothub/a", "")
	set("$iothub/b", "2")
	set("$iothub/c", "3")
	no.up(2)
	check(2, "map[$iothub/b:2 $iothub/c:3]")
	check(1, "map[$iothub/b:2 $iothub/c:3]")
}

// A publisher waits for a dead node only until the failure is detected. Messages that group members
// on that node had not acknowledged go to other members.
func (no *nodes) deadSubscribers(t *testing.T) {
	ctx := within(t)
	pub, near, far := no.client(t, ctx, 0, ""), no.client(t, ctx, 1, ""), no.client(t, ctx, 2, "")
	for _, l := range []*client.Client{near, far} {
		if err := l.SubscribeTo(ctx, 1, "$share/g/alarm", "alarm"); err != nil {
			t.Fatal(err)
		}
	}
	no.list[2].Pause()
	defer no.list[2].Resume()
	const alarms = 20
	var tokens []*client.Token
	for i := range alarms {
		token, err := pub.Start(ctx, &mqtt.Publish{Topic: []byte("alarm"), QoS: 1, Payload: fmt.Append(nil, i)})
		if err != nil {
			t.Fatal(err)
		}
		tokens = append(tokens, token)
	}
	for i, token := range tokens {
		if err := token.Wait(ctx); err != nil {
			t.Fatalf("alarm %d: %v", i, err)
		}
	}
	times := map[string]int{}
	for range 2 * alarms {
		m, err := near.Receive(ctx)
		if err != nil {
			t.Fatalf("%v; came: %v", err, times)
		}
		times[string(m.Payload)]++
	}
	for i := range alarms {
		if n := times[fmt.Sprint(i)]; n != 2 {
			t.Errorf("alarm %d came %d times, want one for each subscription", i, n)
		}
	}
}
