package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// presence tracks clients that use the common presence pattern: a retained message on connect, and
// a will message when the connection is lost.
type presence struct {
	*nodes
	t       *testing.T
	ctx     context.Context
	devices [3][]*client.Client // by node
	watch   *client.Client      // connected to the last node
	gone    map[string]int      // number of offline messages per device
	deaths  [3]int              // failures of each node that its peers could detect
}

const devices = 6 // per node

// Under node failures, a client that is lost with its node is reported offline once, and a
// connected client never is. A client that was wrongly declared lost is disconnected, so that it
// announces itself again.
func TestPresence(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	p := &presence{nodes: start(t, 3), t: t, ctx: within(t), gone: map[string]int{}}
	for i := range p.list {
		p.arrive(i)
	}
	p.watch = p.client(t, p.ctx, 2, "")
	if err := p.watch.SubscribeTo(p.ctx, 1, "presence/+"); err != nil {
		t.Fatal(err)
	}
	t.Log("a node dies, and is back at once")
	p.kill(0)
	p.up(0)
	p.awaitOffline(0)
	p.reconnect(0)

	t.Log("a node stands still for so long that it is taken for dead")
	p.list[1].Pause()
	p.awaitOffline(1)
	p.list[1].Resume()
	for _, d := range p.devices[1] {
		select {
		case <-d.Done():
		case <-p.ctx.Done():
			t.Fatal("a client that was said to be offline is still connected")
		}
	}
	p.reconnect(1)

	t.Log("two of three nodes die at once")
	p.kill(0, 1)
	p.up(0, 1)
	p.awaitOffline(0, 1)
	p.reconnect(0, 1)
}

// awaitOffline waits until the clients of the given nodes are reported offline.
func (p *presence) awaitOffline(which ...int) {
	p.t.Helper()
	for _, i := range which {
		p.deaths[i]++
	}
	for list := p.wrong(); len(list) > 0; list = p.wrong() {
		p.receiveStatus(list)
	}
}

// receiveStatus receives the next status message about any client.
func (p *presence) receiveStatus(wrong map[string]int) (said string) {
	p.t.Helper()
	m, err := p.watch.Receive(p.ctx)
	if err != nil {
		p.t.Fatalf("how often clients were offline, where that is wrong: %v; %v", wrong, err)
	}
	if string(m.Payload) == "offline" {
		p.gone[strings.TrimPrefix(string(m.Topic), "presence/")]++
	}
	return string(m.Payload)
}

// wrong returns the clients whose number of offline reports differs from the number of times their
// node died.
func (p *presence) wrong() map[string]int {
	list := map[string]int{}
	for i, deaths := range p.deaths {
		for k := range devices {
			if id := fmt.Sprint(i+1, "-", k); p.gone[id] != deaths {
				list[id] = p.gone[id]
			}
		}
	}
	return list
}

// reconnect reconnects the clients of the given nodes, and waits until every node reports all
// clients online.
func (p *presence) reconnect(which ...int) {
	p.t.Helper()
	for _, i := range which {
		p.arrive(i)
	}
	for i := range p.list {
		look := p.client(p.t, p.ctx, i, "")
		if err := look.SubscribeTo(p.ctx, 1, "presence/+"); err != nil {
			p.t.Fatal(err)
		}
		for online := map[string]bool{}; len(online) < 3*devices; {
			m, err := look.Receive(p.ctx)
			if err != nil {
				p.t.Fatalf("node %d says of %v alone that they are online: %v", i+1, online, err)
			}
			if online[string(m.Topic)] = true; string(m.Payload) != "online" {
				delete(online, string(m.Topic))
			}
		}
		if err := look.Publish(p.ctx, &mqtt.Publish{Topic: []byte("presence/nobody"), QoS: 1, Payload: fmt.Append(nil, i)}); err != nil {
			p.t.Fatal(err)
		}
		for p.receiveStatus(nil) != fmt.Sprint(i) { // consume the earlier status messages
		}
	}
	if list := p.wrong(); len(list) > 0 {
		p.t.Fatalf("how often clients were offline, where that is wrong: %v", list)
	}
}

// arrive connects the clients of a node and publishes their online status.
func (p *presence) arrive(node int) {
	p.t.Helper()
	p.devices[node] = nil
	for k := range devices {
		id := fmt.Sprint(node+1, "-", k)
		topic := []byte("presence/" + id)
		d, err := p.nodes.connect(p.ctx, node, client.Options{
			ClientID: id, CleanStart: true, KeepAlive: time.Minute, Will: &mqtt.Will{Topic: topic, QoS: 1, Retain: true, Payload: []byte("offline")},
		})
		if err == nil {
			err = d.Publish(p.ctx, &mqtt.Publish{Topic: topic, QoS: 1, Retain: true, Payload: []byte("online")})
		}
		if err != nil {
			p.t.Fatal(err)
		}
		p.t.Cleanup(func() { _ = d.Close() })
		p.devices[node] = append(p.devices[node], d)
	}
}
