package cluster

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// startWithTenants starts three nodes with a backend, and one user for each tenant, named like it.
func startWithTenants(t *testing.T, tenants []string, settings ...string) *nodes {
	c := start(t, 3, append(settings, "limits.refusal_delay=0s")...)
	hash := users.HashSecret([]byte("sesame"))
	text := fmt.Sprintf("username,tenant,password_hash\nbackend,*,%s\n", hash)
	for _, name := range tenants {
		text += fmt.Sprintf("%s,%[1]s,%s\n", name, hash)
	}
	c.callAPI(within(t), 0, http.MethodPost, "/api/v1/user-import", text)
	return c
}

// deviceLogin returns the CONNECT of a persistent session.
func deviceLogin(user, id string) wire.Connect {
	return wire.Connect{Version: wire.V5, ClientID: id, Username: &user, Password: new("sesame"), Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}}
}

// tryJoin returns a connection and its CONNACK, which may be a refusal.
func (no *nodes) tryJoin(t *testing.T, node int, p wire.Connect) (*wire.Conn, wire.Packet) {
	t.Helper()
	c := wire.Dial(t, wire.TCP, no.addr(node), wire.V5, p.ClientID)
	c.Write(p.Bytes())
	return c, c.Expect(wire.CONNACK)
}

func (no *nodes) joinDevice(t *testing.T, node int, user, id string) *wire.Conn {
	t.Helper()
	c := wire.Dial(t, wire.TCP, no.addr(node), wire.V5, id)
	c.Join(deviceLogin(user, id))
	return c
}

func (no *nodes) tenant(t *testing.T, node int, name string) (d adminapi.TenantDetail) {
	t.Helper()
	if err := get(within(t), "http://"+no.admin[node]+"/api/v1/tenants/"+name, &d); err != nil {
		t.Fatal(err)
	}
	return d
}

func publishCode(c *wire.Conn, p wire.Publish) byte {
	p.QoS, p.ID = 1, c.ID()
	c.Write(p.Bytes(wire.V5))
	return c.Await(wire.PUBACK).Code
}

func subscribeCode(c *wire.Conn, filter string) byte {
	c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter, Options: 1}}))
	return c.Await(wire.SUBACK).Codes[0]
}

// exhaust repeats an operation until it gets Quota exceeded, and returns the number of successes.
func exhaust(t *testing.T, most int, operation func(i int) (code byte)) int {
	t.Helper()
	for i := range most {
		code := mqtt.ReasonCode(operation(i))
		if code == mqtt.QuotaExceeded {
			return i
		} else if code >= mqtt.UnspecifiedError {
			t.Fatalf("operation %d gets %v", i, code)
		}
	}
	t.Fatalf("%d operations were all accepted", most)
	return most
}

// neighbors is a cluster with the tenants hostile and quiet. Only the tenant capped has a quota.
type neighbors struct {
	*nodes
	t     *testing.T
	round int
}

const quietBacklog = 20

// One tenant uses up each shared resource in turn. The other loses nothing and is refused nothing.
func TestHostileNeighborHurtsOnlyItself(t *testing.T) {
	t.Parallel()
	c := startWithTenants(t, []string{"hostile", "quiet", "capped"},
		"node.memory_limit=192MiB", "history.enabled=false", "presence.enabled=true",
		"limits.max_retained_messages=300", "limits.max_filter_forms=4", "queues.max_queues=30",
		"connectors.routes.url=local://", "connectors.routes.out=$tenants/+/raw/# -> $tenants/+/clean/#",
		"quotas.small.tenants=capped", "quotas.small.tenant.max_sessions=6", "quotas.small.tenant.max_subscriptions=5",
		"quotas.small.tenant.max_retained_messages=20", "quotas.small.tenant.max_queued_bytes=256KiB")
	n := &neighbors{nodes: c}
	for _, attack := range []struct {
		name string
		run  func()
	}{
		{"route", n.blockRoute}, {"queues", n.createQueues}, {"wildcards", n.addWildcards}, {"quota", n.exceedQuota},
		{"retained messages", n.retainMany}, {"presence", n.leaveStatuses},
		{"retained memory", n.retainLarge}, {"in-flight memory", n.leaveUnacknowledged}, {"queued memory", n.queueLarge},
	} {
		t.Run(attack.name, func(t *testing.T) {
			n.t = t
			n.round++
			n.storeQuietBacklog()
			attack.run()
			n.checkQuietTenant()
		})
	}
}

func (n *neighbors) storeQuietBacklog() {
	door := n.joinDevice(n.t, n.round, "quiet", fmt.Sprint("door", n.round))
	door.Subscribe(fmt.Sprint("orders/", n.round), 1)
	door.Leave()
	app := n.joinDevice(n.t, n.round+1, "quiet", "app")
	for i := range quietBacklog {
		app.Publish(wire.Publish{Topic: fmt.Sprint("orders/", n.round), Payload: quietOrder(i), QoS: 1})
	}
	app.Leave()
}

func quietOrder(i int) string { return fmt.Sprint(i, strings.Repeat(".", 8<<10)) }

func (n *neighbors) checkQuietTenant() {
	door := n.joinDevice(n.t, n.round+2, "quiet", fmt.Sprint("door", n.round))
	for i := range quietBacklog {
		door.Deliver(fmt.Sprint("orders/", n.round), quietOrder(i))
	}
	door.Leave(wire.Num(wire.SessionExpiry, 0))
	for node := range 3 {
		name := fmt.Sprint("new-", n.round, "-", node)
		c := n.joinDevice(n.t, node, "quiet", name)
		c.Subscribe("clean/+/"+name, 1)
		c.Publish(wire.Publish{Topic: "state/" + name, Payload: "on", QoS: 1, Retain: true})
		c.Publish(wire.Publish{Topic: fmt.Sprint("$queue/jobs", min(n.round, 3)), Payload: "job", QoS: 1})
		n.joinDevice(n.t, node, "quiet", "app").Publish(wire.Publish{Topic: "raw/x/" + name, Payload: "reading", QoS: 1})
		c.Deliver("clean/x/"+name, "reading")
		c.Leave(wire.Num(wire.SessionExpiry, 0))
	}
}

func (n *neighbors) blockRoute() {
	n.callAPI(within(n.t), 0, http.MethodPost, "/api/v1/queues", `{"name": "hostile:readings", "settings": {"capture": ["clean/#"], "max_depth": 5}}`)
	c := n.joinDevice(n.t, 0, "hostile", "sensor")
	for range 1500 {
		c.Write(wire.Publish{Topic: "raw/t", Payload: "x"}.Bytes(wire.V5))
	}
	c.Publish(wire.Publish{Topic: "raw/t", QoS: 1})
}

func (n *neighbors) createQueues() {
	c := n.joinDevice(n.t, 1, "hostile", "producer")
	created := exhaust(n.t, 31, func(i int) byte { return publishCode(c, wire.Publish{Topic: fmt.Sprint("$queue/q", i)}) })
	for i := range created { // each rejection creates a dead-letter queue
		c.Subscribe(fmt.Sprint("$queue/q", i), 1)
		c.Write(wire.AckCode(wire.PUBACK, c.Expect(wire.PUBLISH).ID, byte(mqtt.PayloadFormatInvalid)))
	}
	eventually(n.t, func(context.Context) error {
		if got := n.tenant(n.t, 1, "hostile").Queues; got <= 2*created {
			return fmt.Errorf("the tenant has %d queues, want the dead-letter queues of %d", got, created)
		}
		return nil
	})
}

// Each session stays within its own limit of wildcard patterns.
func (n *neighbors) addWildcards() {
	exhaust(n.t, 200, func(i int) byte {
		c := n.joinDevice(n.t, i, "hostile", fmt.Sprint("watcher", i))
		defer c.Leave()
		return subscribeCode(c, strings.Repeat("a/", i)+"+/b")
	})
}

func (n *neighbors) exceedQuota() {
	sleeper, app := n.joinDevice(n.t, 0, "capped", "sleeper"), n.joinDevice(n.t, 1, "capped", "app")
	sleeper.Subscribe("commands", 1)
	sleeper.Leave()
	for range 64 {
		app.Publish(wire.Publish{Topic: "commands", Payload: strings.Repeat("x", 16<<10), QoS: 1})
	}
	exhaust(n.t, 21, func(i int) byte {
		return publishCode(app, wire.Publish{Topic: fmt.Sprint("state/", i), Payload: "on", Retain: true})
	})
	n.checkWillIsRetainedNowhere(app)
	exhaust(n.t, 6, func(i int) byte { return subscribeCode(app, fmt.Sprint("filter/", i)) })
	// Until the nodes have exchanged their counts, each of them admits the whole quota.
	exhaust(n.t, 3*6, func(i int) byte {
		_, ack := n.tryJoin(n.t, i, deviceLogin("capped", fmt.Sprint("device", i)))
		return ack.Code
	})
	eventually(n.t, func(context.Context) error {
		if s := n.tenant(n.t, 2, "capped").Storage; s.QueuedBytes > 256<<10 || s.QueuedMessages == 0 {
			return fmt.Errorf("the tenant stores %+v", s)
		}
		return nil
	})
	n.awaitSessionRefusals()
	n.joinDevice(n.t, 2, "capped", "sleeper") // an existing session is not refused
}

// checkWillIsRetainedNowhere publishes a retained will of a tenant that has reached its quota.
func (n *neighbors) checkWillIsRetainedNowhere(watcher *wire.Conn) {
	login := deviceLogin("capped", "mortal")
	login.Will = &wire.Will{Topic: "gone", Payload: "excess", QoS: 1, Retain: true}
	watcher.Subscribe("gone", 1)
	mortal, _ := n.tryJoin(n.t, 0, login)
	mortal.Close()
	watcher.Deliver("gone", "excess")
	// The response also waits until all nodes have caught up.
	n.callAPI(within(n.t), 0, http.MethodDelete, "/api/v1/sessions/$tenants%2Fcapped%2Fmortal", "")
	for node := range 3 {
		if got := n.sendWithKey(n.t, node, "", "GET retained/message?topic=$tenants/capped/gone"); strings.Contains(got, "excess") {
			n.t.Errorf("node %d has %s", node+1, got)
		}
	}
}

// awaitSessionRefusals waits until all nodes know that the tenant capped has reached its quota.
func (n *neighbors) awaitSessionRefusals() {
	attempt := 0
	eventually(n.t, func(context.Context) error {
		for range 10 {
			attempt++
			if _, ack := n.tryJoin(n.t, attempt, deviceLogin("capped", fmt.Sprint("attempt", attempt))); ack.Code == 0 {
				return fmt.Errorf("session %d was accepted", attempt)
			}
		}
		return nil
	})
}

func (n *neighbors) retainMany() {
	c := n.joinDevice(n.t, 2, "hostile", "hoarder")
	exhaust(n.t, 301, func(i int) byte {
		return publishCode(c, wire.Publish{Topic: fmt.Sprint("small/", i), Payload: "x", Retain: true})
	})
}

func (n *neighbors) leaveStatuses() {
	for i := range 100 {
		n.joinDevice(n.t, i, "hostile", fmt.Sprint("ghost", i)).Leave(wire.Num(wire.SessionExpiry, 0))
	}
}

func (n *neighbors) retainLarge() {
	tier.SkipInGate(n.t, "fills the memory of three nodes")
	n.callAPI(within(n.t), 0, http.MethodDelete, "/api/v1/retained?filter=$tenants/hostile/%23", "")
	n.callAPI(within(n.t), 0, http.MethodDelete, "/api/v1/retained?filter=$tenants-sys/hostile/%23", "")
	c := n.joinDevice(n.t, 0, "hostile", "hoarder")
	exhaust(n.t, 190, func(i int) byte {
		return publishCode(c, wire.Publish{Topic: fmt.Sprint("large/", i), Payload: strings.Repeat("x", 1000<<10), Retain: true})
	})
}

// isEvictedBy publishes p, and reports whether the node has closed the connection instead of
// responding. It may do so to any client of the heaviest tenant.
func isEvictedBy(c *wire.Conn, p wire.Publish) bool {
	p.QoS, p.ID = 1, c.ID()
	if c.TryWrite(p.Bytes(wire.V5)) != nil {
		return true
	}
	response, err := c.Answer()
	return err != nil || response.Type == wire.DISCONNECT
}

func (n *neighbors) leaveUnacknowledged() {
	tier.SkipInGate(n.t, "fills the memory of three nodes")
	c := n.joinDevice(n.t, 0, "hostile", "hoarder")
	for i := range 100 {
		name := fmt.Sprint("mute", i)
		mute, ack := n.tryJoin(n.t, i, deviceLogin("hostile", name))
		if ack.Code != 0 || subscribeCode(mute, name) > 2 {
			return
		}
		for range 8 {
			if isEvictedBy(c, wire.Publish{Topic: name, Payload: strings.Repeat("x", 256<<10)}) {
				return
			}
			_, _ = mute.ReadWithin(time.Second) // the node may have closed the connection
		}
		mute.Close()
	}
}

// Each of the hostile sessions stays smaller than that of the quiet tenant.
func (n *neighbors) queueLarge() {
	tier.SkipInGate(n.t, "fills the memory of three nodes")
	c := n.joinDevice(n.t, 0, "hostile", "hoarder")
	for i := range 3000 {
		name := fmt.Sprint("sleeper", i)
		sleeper, ack := n.tryJoin(n.t, i, deviceLogin("hostile", name))
		if ack.Code != 0 || subscribeCode(sleeper, name) > 2 {
			return
		}
		sleeper.Leave()
		if isEvictedBy(c, wire.Publish{Topic: name, Payload: strings.Repeat("x", 128<<10)}) {
			return
		}
	}
}
