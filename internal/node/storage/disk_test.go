package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A failed sync stops the node. Messages that were waiting for the sync are not acknowledged, and
// acknowledged messages survive.
func TestFailedSyncStopsTheNode(t *testing.T) {
	log, state := faultydisk.New(1), pebblefs.NewMem()
	n, err := nodetest.StartOn(t, storage.Disk{Log: log, State: state})
	if err != nil {
		t.Fatal(err)
	}
	c := n.Connect("p", mqtt.V5, true)
	n.Must(n.Publish(c, "$queue/q", 1, false))
	log.FailSync(1)
	if err := n.Publish(c, "$queue/q", 1, false); err == nil {
		t.Error("what could not be synced is acknowledged")
	}
	select {
	case <-n.Node.Failed():
	case <-time.After(30 * time.Second):
		t.Fatal("the node goes on")
	}
	n.Stop()
	if n, err = nodetest.StartOn(t, storage.Disk{Log: log.Crash(), State: state}); err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	s := n.Connect("s", mqtt.V5, true)
	n.Must(s.SubscribeTo(t.Context(), 1, "$queue/q"))
	receive(n, s, 1)
}

// On a full disk, publishes are rejected and consumers keep working. The node recovers by itself
// when space becomes available.
func TestFullDisk(t *testing.T) {
	log := faultydisk.New(1)
	n, err := nodetest.StartOn(t, storage.Disk{Log: log, State: pebblefs.NewMem(), Segment: 512 << 10})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	c := n.Connect("p", mqtt.V5, true)
	n.Must(n.Publish(c, "$queue/q", 1, false))
	log.SetCapacity(1) // simulate another process filling the disk: no file can grow
	stored := 1
	var failed *client.PublishError
	for body := bytes.Repeat([]byte("x"), 32<<10); ; stored++ {
		err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("$queue/q"), Payload: body, QoS: 1})
		if errors.As(err, &failed) && failed.Code == mqtt.QuotaExceeded {
			break
		}
		if err != nil || stored == 1000 {
			t.Fatalf("message %d on a full disk: %v", stored, err)
		}
	}
	s := n.Connect("s", mqtt.V5, true)
	n.Must(s.SubscribeTo(t.Context(), 1, "$queue/q"))
	receive(n, s, stored)
	log.SetCapacity(1 << 40)
	n.WaitUntil("a message is stored again", func() bool { return n.Publish(c, "$queue/q", 1, false) == nil })
	receive(n, s, 1)
}

// A flipped bit before the tail of the log prevents the node from starting. The error names the
// file and the offset.
func TestLogCorruptionErrorNamesFileAndOffset(t *testing.T) {
	log, state := faultydisk.New(1), pebblefs.NewMem()
	n, err := nodetest.StartOn(t, storage.Disk{Log: log, State: state})
	if err != nil {
		t.Fatal(err)
	}
	c := n.Connect("p", mqtt.V5, true)
	for range 20 {
		n.Must(n.Publish(c, "$queue/q", 1, false))
	}
	n.Stop()
	dir := path.Join("/data", datadir.Log)
	names, err := log.List(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, ".seg") {
			flipped := path.Join(dir, name)
			if err := log.Flip(flipped, 5000, 3); err != nil {
				t.Fatal(err)
			}
			n, err := nodetest.StartOn(t, storage.Disk{Log: log, State: state})
			if err == nil {
				n.Stop()
				t.Fatalf("the node starts with a flipped bit in %s", flipped)
			}
			if text := err.Error(); !strings.Contains(text, name) || !strings.Contains(text, "offset") {
				t.Errorf("the error does not say where: %v", err)
			}
			return
		}
	}
	t.Fatalf("no segment among %q", names)
}

// On a completely full disk, operations that free space still work: consumers connect, retained
// messages are cleared, queues are deleted, and the node starts. Subscriptions cannot use up the
// reserve.
func TestFullDiskAllowsOperationsThatFreeSpace(t *testing.T) {
	log, state := faultydisk.New(1), pebblefs.NewMem()
	d := storage.Disk{Log: log, State: state, Segment: 512 << 10}
	n, err := nodetest.StartOn(t, d)
	if err != nil {
		t.Fatal(err)
	}
	c := n.Connect("p", mqtt.V5, true)
	clear := func(topic string) error {
		return c.Publish(t.Context(), &mqtt.Publish{Topic: []byte(topic), QoS: 1, Retain: true})
	}
	n.Must(n.Publish(c, "lamp", 1, true))
	n.Must(n.Publish(c, "$queue/other", 1, false))
	var failed *client.PublishError
	for i, body := 0, bytes.Repeat([]byte("x"), 32<<10); ; i++ {
		if i == 60 { // the segments have grown by now
			log.SetCapacity(1)
		}
		err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("$queue/fill"), Payload: body, QoS: 1})
		if errors.As(err, &failed) && failed.Code == mqtt.QuotaExceeded {
			break
		}
		if err != nil || i == 1000 {
			t.Fatalf("message %d on a full disk: %v", i, err)
		}
	}
	n.WaitUntil("the log has no segment to go on in", n.Node.Internals().Store.WAL.SpaceCritical)
	glutton := n.Connect("glutton", mqtt.V5, true)
	for i := 0; ; i++ {
		err := glutton.SubscribeTo(t.Context(), 1, fmt.Sprint(i, "/", strings.Repeat("g", 4000)))
		if err != nil && strings.Contains(err.Error(), mqtt.QuotaExceeded.String()) {
			break
		}
		if err != nil || i == 1000 {
			t.Fatalf("subscription %d on a full disk: %.200v", i, err)
		}
	}
	n.Must(clear("lamp"))
	for range 3 {
		n.Stop()
		if n, err = nodetest.StartOn(t, d); err != nil {
			t.Fatalf("a start on a full disk: %v", err)
		}
	}
	s := n.Connect("s", mqtt.V5, true)
	n.Must(s.SubscribeTo(t.Context(), 1, "$queue/other"))
	receive(n, s, 1)
	used := func() int {
		s := n.Node.Internals().Store.WAL.Stats()
		return s.HotSegments + s.ColdSegments
	}
	before := used()
	n.Must(n.Node.Internals().Store.Queues.Delete(t.Context(), "fill"))
	n.WaitUntil("the log gives room back", func() bool { return used() < before })
	log.SetCapacity(1 << 40)
	c = n.Connect("p", mqtt.V5, true)
	n.WaitUntil("a message is stored again", func() bool { return n.Publish(c, "$queue/other", 1, false) == nil })
	n.Stop()
}

// A burst of publishes just as the disk fills up does not block other clients. Messages that cannot
// be stored are rejected, and other clients can still free space.
func TestBurstOntoAFullDisk(t *testing.T) {
	log := faultydisk.New(1)
	n, err := nodetest.StartOn(t, storage.Disk{Log: log, State: pebblefs.NewMem(), Segment: 4 << 20})
	if err != nil {
		t.Fatal(err)
	}
	var burst []byte
	const many = 200
	for i := range many {
		topic := []string{"$queue/fill", "$queue/other", "$queue/third"}[i%3]
		burst = (&mqtt.Publish{Topic: []byte(topic), QoS: 1, PacketID: uint16(i + 1), Payload: make([]byte, 30<<10)}).Append(burst, mqtt.V5)
	}
	c := nodetest.Join(t, n.Node, "p", false)
	for _, q := range []string{"fill", "other", "third"} {
		c.Publish(wire.Publish{Topic: "$queue/" + q, QoS: 1})
	}
	log.SetCapacity(1)
	c.Write(burst)
	refused := 0
	for range many {
		if c.Expect(wire.PUBACK).Code == 0x97 {
			refused++
		}
	}
	if refused == 0 {
		t.Error("all was stored on a full disk")
	}
	nodetest.DeleteQueue(t, n.Node, "other")
	n.Stop()
}

// The log can store a packet of the default maximum size together with its metadata.
func TestLogStoresLargestPacket(t *testing.T) {
	l, err := wal.Open(wal.Options{FS: memdisk.New(), Dir: "wal"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var s sessionstore.ShardSet
	if s.LimitProposals(l.MaxEntry()); !s.Fits(int(config.Default().Limits.MaxPacketSize)) {
		t.Errorf("the log takes %d bytes at once", l.MaxEntry())
	}
}
