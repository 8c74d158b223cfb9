package access_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// quotaRig is a test node whose users all have the same password, and whose clients can choose
// their source address.
type quotaRig struct {
	t    *testing.T
	cfg  *millrace.Config
	node *millrace.Node
}

func quotaNode(t *testing.T, quotas map[string]millrace.Quota) *quotaRig {
	t.Helper()
	r := &quotaRig{t: t, cfg: nodetest.NewAdminConfig(t)}
	r.cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0", ProxyProtocol: true}}
	r.cfg.Quotas, r.cfg.Access.Anonymous = quotas, "true"
	err := users.Edit(filepath.Join(r.cfg.Node.DataDir, "users"), func(f *users.File) (err error) {
		for _, name := range []string{"anna", "bert"} {
			err = errors.Join(err, f.Set(&users.User{Name: name, Hash: users.HashSecret([]byte("sesame"))}))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if r.node, err = millrace.Start(t.Context(), r.cfg, nodetest.Discard()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.node.Stop(context.Background()) })
	return r
}

// connect sends a CONNECT for the given user, or an anonymous one if user is empty.
func (r *quotaRig) connect(user, id string) *wire.Conn {
	r.t.Helper()
	c := dialFrom(r.t, r.node.Addr("tcp").String(), "192.0.2.1", wire.V5)
	password, p := "sesame", wire.Connect{Version: wire.V5, ClientID: id, Clean: true}
	if user != "" {
		p.Username, p.Password = &user, &password
	}
	c.Write(p.Bytes())
	return c
}

func (r *quotaRig) join(user, id string) *wire.Conn {
	r.t.Helper()
	c := r.connect(user, id)
	if a := c.Expect(wire.CONNACK); a.Code != 0 {
		r.t.Fatalf("%s of %s is refused: %#02x", id, user, a.Code)
	}
	return c
}

// subscribed subscribes to filter and returns the SUBACK reason code.
func subscribed(c *wire.Conn, filter string) byte {
	c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter, Options: 1}}))
	return c.Expect(wire.SUBACK).Codes[0]
}

// A quota limits the connections of each user separately. A session takeover does not count as a
// second connection, and a disconnect frees a slot.
func TestQuotaLimitsConnectionsPerUser(t *testing.T) {
	r := quotaNode(t, map[string]millrace.Quota{"all": {User: millrace.UserQuota{MaxConnections: 2}}, "bert": {Users: []string{"bert"}}})
	one := r.join("anna", "one")
	r.join("anna", "two")
	r.connect("anna", "three").Rejected(byte(mqtt.QuotaExceeded))
	for i := range 3 {
		r.join("bert", fmt.Sprint("of-bert-", i))
	}
	r.join("", "nobody")
	again := r.join("anna", "one")
	one.Closed()
	again.Leave()
	again.Closed()
	r.join("anna", "three")

	r.cfg.Quotas = map[string]millrace.Quota{"all": {User: millrace.UserQuota{MaxConnections: 3}}}
	if err := r.node.Reload(r.cfg); err != nil {
		t.Fatal(err)
	}
	r.join("anna", "four") // existing connections count toward the quota
	r.connect("anna", "five").Rejected(byte(mqtt.QuotaExceeded))
}

// A client that publishes too fast is throttled without losing messages. Other clients are not
// affected.
func TestPublishersAreSlowedDown(t *testing.T) {
	const rate, messages = 500, 900
	r := quotaNode(t, map[string]millrace.Quota{"fast": {Clients: []string{"fast*"}, User: millrace.UserQuota{MessageRate: rate}}})
	reader := r.join("bert", "reader")
	reader.Subscribe("t", 0)
	begun := time.Now()
	for i := range 2 { // both clients share the rate limit of their user
		c := r.join("anna", fmt.Sprint("fast-", i))
		c.Write([]byte(strings.Repeat(string(wire.Publish{Topic: "t"}.Bytes(wire.V5)), messages/2)))
		defer c.Ping()
	}
	for range messages {
		reader.Expect(wire.PUBLISH)
	}
	// Allow some slack, because the clock of an event loop has millisecond resolution.
	if least := time.Second*(messages-rate)/rate - 10*time.Millisecond; time.Since(begun) < least {
		t.Errorf("%d messages in %v, where %d may come at once and as many each second", messages, time.Since(begun), rate)
	}
}

// Connects above the rate limit are delayed. If the delay would be long, the client is refused in a
// way that lets it retry.
func TestConnectRateLimitDelaysConnects(t *testing.T) {
	r := quotaNode(t, map[string]millrace.Quota{"all": {Together: millrace.SharedQuota{ConnectRate: 2}}})
	begun := time.Now()
	var waiting []*wire.Conn
	for i := range 40 {
		waiting = append(waiting, r.connect("anna", fmt.Sprint("c", i)))
		if i < 3 {
			waiting[i].Expect(wire.CONNACK)
		}
	}
	if time.Since(begun) < 500*time.Millisecond {
		t.Error("the third client did not wait")
	}
	if late := waiting[39].Closed(); len(late) > 0 {
		t.Errorf("the last client is told %v", late)
	}
}

// A session has the limits of its quota, even while its client is offline.
func TestSessionsHaveTheLimitsOfTheirQuota(t *testing.T) {
	r := quotaNode(t, map[string]millrace.Quota{"small": {Users: []string{"anna"}, Client: millrace.ClientQuota{MaxSubscriptions: 1}}})
	anna, bert := r.join("anna", "a"), r.join("bert", "b")
	for _, c := range []*wire.Conn{anna, bert} {
		if code := c.Subscribe("one", 0); code != 0 {
			t.Errorf("the first subscription: %#02x", code)
		}
	}
	if a, b := subscribed(anna, "two"), subscribed(bert, "two"); a != byte(mqtt.QuotaExceeded) || b != 1 {
		t.Errorf("the second: %#02x with a quota of one, %#02x without", a, b)
	}
}

// Using a queue creates it automatically, up to the user's quota. Anonymous remote clients cannot
// create queues.
func TestQueueAutoCreationRespectsQuota(t *testing.T) {
	r := quotaNode(t, map[string]millrace.Quota{"all": {User: millrace.UserQuota{MaxQueues: 2, MaxQueueBytes: 1 << 20}}})
	publish := func(c *wire.Conn, queue string) byte {
		c.Write(wire.Publish{Topic: "$queue/" + queue, QoS: 1, ID: c.ID()}.Bytes(wire.V5))
		return c.Expect(wire.PUBACK).Code
	}
	nobody, anna, bert := r.join("", "n"), r.join("anna", "a"), r.join("bert", "b")
	if a, b := publish(nobody, "q0"), subscribed(nobody, "$queue/q0"); a != byte(mqtt.NotAuthorized) || b != byte(mqtt.NotAuthorized) {
		t.Errorf("a client without a name from another machine: %#02x, %#02x", a, b)
	}
	if a, b := publish(anna, "q1"), subscribed(anna, "$queue/q2"); a != 0 || b != 1 {
		t.Errorf("anna's first two: %#02x, %#02x", a, b)
	}
	if a, b := publish(anna, "q3"), subscribed(anna, "$queue/q3"); a != byte(mqtt.QuotaExceeded) || b != byte(mqtt.QuotaExceeded) {
		t.Errorf("her third: %#02x, %#02x", a, b)
	}
	if a, b := publish(bert, "q3"), publish(nobody, "q3"); a != 0 || b != 0 {
		t.Errorf("bert's first: %#02x, and who uses it: %#02x", a, b)
	}
}
