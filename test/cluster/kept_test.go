package cluster

import (
	"fmt"
	"testing"
	"time"

	mesh "github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/mqtt"
)

// A persistent session is the same whichever node its client connects to, and a session that the
// client discards ends on all nodes. The links use TLS, so client connections are forwarded by
// goroutines instead of event loops.
func TestSessionIsSharedByAllNodes(t *testing.T) {
	certs := t.TempDir()
	if err := mesh.MakeCertificates(certs, time.Now()); err != nil {
		t.Fatal(err)
	}
	c := start(t, 3, "cluster.tls.cert="+certs+"/"+mesh.FileCert, "cluster.tls.key="+certs+"/"+mesh.FileKey, "cluster.tls.ca="+certs+"/"+mesh.FileCA)
	for i := range 12 { // enough sessions to cover different shard owners
		d := &device{c: c, id: fmt.Sprint("wanderer-", i), node: i}
		d.subscribe("nothing")
		old := *d
		d.conn = nil
		d.persist(func() error { return nil })
		if !d.present {
			t.Errorf("%s has lost its session on the way to another node", d.id)
		}
		var end mqtt.Disconnect
		if err := old.read(mqtt.DISCONNECT, end.Decode); err != nil || end.Code != mqtt.SessionTakenOver {
			t.Errorf("%s: the earlier connection ended with %v, %v", d.id, end.Code, err)
		}
		d.close()
		for _, clean := range []bool{true, false} { // each connection goes to a different node
			d.clean = clean
			d.persist(func() error { return nil })
			if d.present {
				t.Errorf("%s: a session is present after a clean start; clean: %v", d.id, clean)
			}
			d.close()
		}
	}
}

// After a node dies, the new owners of its sessions publish each will message once, and remove the
// sessions that expired in the meantime.
func TestWillsAndExpiryOutliveNode(t *testing.T) {
	c := start(t, 3)
	watcher := &device{c: c, id: "watcher", node: 0}
	watcher.subscribe("will/#")
	const clients = 12
	var list []*device
	for i := range clients {
		d := &device{c: c, id: fmt.Sprint("lost-", i), node: 1, will: true, delay: uint32(i % 2)}
		d.persist(func() error { return nil })
		list = append(list, d)
	}
	short := &device{c: c, id: "short", node: 1, expiry: 1}
	short.persist(func() error { return nil })
	if err := short.send([]byte{byte(mqtt.DISCONNECT) << 4, 0}); err != nil {
		t.Fatal(err)
	}
	left := time.Now()
	c.kill(1)
	got := map[string]int{}
	watcher.persist(func() error {
		for len(got) < clients {
			var m mqtt.Publish
			if err := watcher.read(mqtt.PUBLISH, m.Decode); err != nil {
				return err
			}
			got[string(m.Topic)]++
			if err := watcher.send(mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBACK, m.PacketID, mqtt.Success)); err != nil {
				return err
			}
		}
		return nil
	})
	c.up(1)
	for _, d := range list {
		d.close()
		d.will = false
		d.persist(func() error { return nil })
		if !d.present {
			t.Errorf("%s has lost its session", d.id)
		}
	}
	list[0].publish("will/last", "last", 1)
	for topic, n := range watcher.receive("last") {
		if topic != "last" {
			t.Errorf("the will %q came %d times more", topic, n)
		}
	}
	for topic, n := range got {
		if n != 1 {
			t.Errorf("%s came %d times", topic, n)
		}
	}
	time.Sleep(time.Until(left.Add(1500 * time.Millisecond)))
	short.close()
	if short.persist(func() error { return nil }); short.present {
		t.Error("a session is present whose time is over")
	}
}

// When a node stops, it notifies its own clients and redirects them, wherever their sessions are.
// Clients of other nodes stay connected, even if it owned their sessions.
func TestStoppedNodeSendsClientsElsewhere(t *testing.T) {
	c := start(t, 3, "mqtt.server_reference=elsewhere:1883")
	var here, there []*device
	for i := range 12 { // enough sessions to cover different shard owners
		here = append(here, &device{c: c, id: fmt.Sprint("here-", i), node: 0})
		there = append(there, &device{c: c, id: fmt.Sprint("there-", i), node: 1})
	}
	for _, d := range append(here, there...) {
		d.persist(func() error { return nil })
	}
	c.set(0, "")
	c.list[0].Stop()
	for _, d := range here {
		var end mqtt.Disconnect
		if err := d.read(mqtt.DISCONNECT, end.Decode); err != nil || end.Code != mqtt.UseAnotherServer || string(end.Properties.ServerReference) != "elsewhere:1883" {
			t.Errorf("%s was told %v, %q, %v", d.id, end.Code, end.Properties.ServerReference, err)
		}
	}
	moved := 0
	for _, d := range there {
		if err := d.send([]byte{byte(mqtt.PINGREQ) << 4, 0}); err != nil {
			moved++
			continue
		}
		if h, _, err := mqtt.ReadPacket(d.r, 1<<20); err != nil {
			moved++
		} else if h.Type != mqtt.PINGRESP {
			t.Errorf("%s was sent %v", d.id, h.Type)
		}
	}
	if moved > 0 {
		t.Errorf("%d of %d clients of another node lost the connection", moved, len(there))
	}
	for _, d := range append(here, there...) {
		d.close()
		if d.persist(func() error { return nil }); !d.present {
			t.Errorf("%s has lost its session", d.id)
		}
	}
}
