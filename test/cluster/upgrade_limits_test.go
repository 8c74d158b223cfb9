package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// The default limits at feature level 0.
const (
	oldSessionMessages = 1000
	oldBacklogBytes    = 256 << 20
	oldConnectorBytes  = 10 << 30
)

// storedBefore is the number of messages that each absent receiver has before the upgrade.
const storedBefore = 50

// absentReceivers are an offline session, a group whose only member is offline, and a connector
// whose webhook is down. All have the default limits. The client ID or name of each is also the
// topic of its messages.
type absentReceivers struct {
	c       *chaos.Cluster
	webhook string // an address that nothing listens on yet
}

// storeForAbsentReceivers creates the receivers, and publishes storedBefore messages for each.
func storeForAbsentReceivers(ctx context.Context, t *testing.T, c *chaos.Cluster) *absentReceivers {
	t.Helper()
	ports, err := chaos.FreePorts(1)
	if err != nil {
		t.Fatal(err)
	}
	a := &absentReceivers{c, fmt.Sprint("127.0.0.1:", ports[0])}
	body := fmt.Sprintf(`{"confirm":true,"set":{"connectors.hook.url":"http://%s","connectors.hook.out":"[hook]"}}`, a.webhook)
	if status, answer, err := request(ctx, http.MethodPost, "http://"+c.Nodes[0].Admin+"/api/v1/config", body); err != nil || status >= 300 {
		t.Fatalf("creating the connector: %d %s %v", status, answer, err)
	}
	for id, filter := range map[string]string{"sleeper": "sleeper", "member": "$share/absent/member"} {
		receiver := a.dial(ctx, t, id)
		if err := receiver.SubscribeTo(ctx, 1, filter); err != nil {
			t.Fatal(err)
		}
		receiver.Disconnect(nil)
	}
	for _, topic := range []string{"sleeper", "member", "hook"} {
		a.publish(ctx, t, topic, 0, storedBefore, 0)
	}
	return a
}

// dial connects a client with a persistent session.
func (a *absentReceivers) dial(ctx context.Context, t *testing.T, id string) *client.Client {
	t.Helper()
	o := client.Options{ClientID: id}
	o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
	c, err := a.c.Dial(ctx, 0, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// publish publishes count messages. Each payload is a number, from first on, and padding spaces.
func (a *absentReceivers) publish(ctx context.Context, t *testing.T, topic string, first, count, padding int) {
	t.Helper()
	publisher := a.dial(ctx, t, "feeder")
	for i := range count {
		m := &mqtt.Publish{Topic: []byte(topic), Payload: fmt.Append(nil, first+i, strings.Repeat(" ", padding)), QoS: 1}
		if err := publisher.Publish(ctx, m); err != nil {
			t.Fatalf("message %d to %s: %v", first+i, topic, err)
		}
	}
	publisher.Disconnect(nil)
}

// expectNumbers calls next until it has returned the payloads of one call of publish.
func expectNumbers(ctx context.Context, t *testing.T, receiver string, first, count int, next func(context.Context) ([]byte, error)) {
	t.Helper()
	for got := map[int]bool{}; len(got) < count; {
		waiting, cancel := context.WithTimeout(ctx, testTimeout/2)
		payload, err := next(waiting)
		if cancel(); err != nil {
			t.Errorf("%s received %d of %d messages: %v", receiver, len(got), count, err)
			return
		}
		if n, err := strconv.Atoi(strings.TrimSpace(string(payload))); err == nil && n >= first {
			got[n] = true
		}
	}
}

// receive resumes a session until it has received the messages of one call of publish.
func (a *absentReceivers) receive(ctx context.Context, t *testing.T, id string, first, count int) {
	t.Helper()
	receiver := a.dial(ctx, t, id)
	expectNumbers(ctx, t, id, first, count, func(ctx context.Context) ([]byte, error) {
		m, err := receiver.Receive(ctx)
		if err != nil {
			return nil, err
		}
		return m.Payload, nil
	})
	receiver.Disconnect(nil)
}

// checkOld checks that each receiver gets the messages from before the upgrade.
func (a *absentReceivers) checkOld(ctx context.Context, t *testing.T) {
	listener, err := net.Listen("tcp", a.webhook)
	if err != nil {
		t.Fatal(err)
	}
	bodies := make(chan []byte, 10*storedBefore)
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a truncated body counts as missing
		bodies <- body
	})}
	go server.Serve(listener) // exits when the server is closed
	defer server.Close()
	a.receive(ctx, t, "sleeper", 0, storedBefore)
	a.receive(ctx, t, "member", 0, storedBefore)
	expectNumbers(ctx, t, "the webhook", 0, storedBefore, func(ctx context.Context) ([]byte, error) {
		select {
		case body := <-bodies:
			return body, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
}

// checkGrowth checks that the session and the backlog keep more than their old default limits. The
// connector's limit is too large to reach, so only its setting is checked.
func (a *absentReceivers) checkGrowth(ctx context.Context, t *testing.T) {
	const size = 512 << 10
	const forSession, forBacklog = 3 * oldSessionMessages, oldBacklogBytes/size + 64
	a.publish(ctx, t, "sleeper", storedBefore, forSession, 0)
	a.publish(ctx, t, "member", storedBefore, forBacklog, size)
	a.receive(ctx, t, "sleeper", storedBefore, forSession)
	a.receive(ctx, t, "member", storedBefore, forBacklog)
	for _, n := range a.c.Nodes {
		var queue struct{ Settings map[string]json.RawMessage }
		err := get(ctx, "http://"+n.Admin+"/api/v1/queues/connector.hook", &queue)
		if limit := string(queue.Settings["max_bytes"]); err != nil || limit == "" || limit == fmt.Sprint(int64(oldConnectorBytes)) {
			t.Errorf("the connector's queue on %s has max_bytes %s: %v", n.Name, limit, err)
		}
	}
}
