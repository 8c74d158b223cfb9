package cluster

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// loggedBytes returns how much a node has written to its log.
func (no *nodes) loggedBytes(node int) int {
	no.t.Helper()
	_, text, err := request(within(no.t), http.MethodGet, "http://"+no.admin[node]+"/metrics", "")
	found := regexp.MustCompile(`(?m)^millrace_log_written_bytes_total (\S+)`).FindSubmatch(text)
	if found == nil {
		no.t.Fatal("the metric is missing: ", err)
	}
	value, _ := strconv.ParseFloat(string(found[1]), 64)
	return int(value)
}

// Offline sessions, connected ones and later subscribers of the retained message share copies,
// which survive a crash of all nodes.
func TestLargeMessageIsLoggedOncePerShard(t *testing.T) {
	const shards, perKind, size = 3, 30, 600 << 10
	c, ctx := start(t, 3, "history.enabled=false"), within(t)
	ids := idsInShards(3*perKind, shards)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	join := func(i int, subscribes bool) *client.Client {
		device, err := c.connect(ctx, i, client.Options{ClientID: ids[i], Version: mqtt.V311})
		check(err)
		t.Cleanup(func() { _ = device.Close() })
		if subscribes {
			check(device.SubscribeTo(ctx, 1, "firmware"))
		}
		return device
	}
	image := make([]byte, size)
	rand.Read(image)
	expectImage := func(device *client.Client) {
		t.Helper()
		m, err := device.Receive(ctx)
		check(err)
		if !bytes.Equal(m.Payload, image) {
			t.Fatal("the payload differs")
		}
	}
	var connected []*client.Client
	for i := range perKind {
		check(join(i, true).Disconnect(nil))
		connected = append(connected, join(perKind+i, true))
	}
	before := c.loggedBytes(0)
	check(c.client(t, ctx, 0, "").Publish(ctx, &mqtt.Publish{Topic: []byte("firmware"), QoS: 1, Retain: true, Payload: image}))
	for i, device := range connected {
		expectImage(device)
		expectImage(join(2*perKind+i, true))
	}
	// Seven copies are needed: one retained, and two per shard. The log adds its own overhead.
	if copies := (c.loggedBytes(0) - before) / size; copies >= perKind*2/3 {
		t.Errorf("a node logged %d copies for %d shards", copies, shards)
	}
	c.kill(c.all()...)
	c.up(c.all()...)
	c.moved(0)
	for i := range perKind {
		expectImage(join(i, false))
	}
}

// A history prefix changes the topic, and the bytes of this message are in its properties.
func TestLargePropertiesAndHistorySubscriptionsShareCopies(t *testing.T) {
	const devices, size = 60, 600 << 10
	c, ctx := start(t, 3), within(t)
	for i, id := range idsInShards(devices, 1) {
		d, _ := joinPersistent(t, c.addr(0), wire.V5, id, "")
		d.Subscribe([]string{"firmware", "$history/1s/firmware"}[i%2], 1)
		d.Leave()
	}
	image := &mqtt.Publish{Topic: []byte("firmware"), QoS: 1}
	image.Properties.Has = image.Properties.Has.With(mqtt.PropUser)
	for range 10 {
		image.Properties.User = image.Properties.User.Append("part", strings.Repeat("x", size/10))
	}
	before := c.loggedBytes(0)
	if err := c.client(t, ctx, 0, "").Publish(ctx, image); err != nil {
		t.Fatal(err)
	}
	if copies := (c.loggedBytes(0) - before) / size; copies >= devices/4 {
		t.Errorf("a node logged %d copies for 2 topics", copies)
	}
}

func TestImportSharesLargeMessage(t *testing.T) {
	tier.SkipInGate(t, "starts Mosquitto and a cluster")
	const devices, size = 30, 600 << 10
	ids, image := idsInShards(devices, 2), strings.Repeat("x", size)
	file := writeMosquittoDB(t, func(address string) {
		for _, id := range ids {
			d, _ := joinPersistent(t, address, wire.V5, id, "")
			d.Subscribe("firmware", 1)
			d.Leave()
		}
		joinClean(t, address, "backend", "").Publish(wire.Publish{Topic: "firmware", Payload: image, QoS: 1})
	})
	c := start(t, 3)
	before := c.loggedBytes(0)
	wantImport(t, c.admin[0], fmt.Sprintf("{0 0 0 0} {%d 0 0 0} {%[1]d 0 0 0} {%[1]d 0 0 0}", devices), file)
	if copies := (c.loggedBytes(0) - before) / size; copies >= devices/2 {
		t.Errorf("a node logged %d copies for 2 shards", copies)
	}
	c.kill(0)
	for _, id := range ids {
		mustResume(t, c.addr(1), wire.V5, id, "").Deliver("firmware", image)
	}
}

// idsInShards returns count client IDs that belong to the first few session shards.
func idsInShards(count, shards int) (ids []string) {
	for i := 0; len(ids) < count; i++ {
		if id := fmt.Sprint("device", i); sessionstore.ShardOf(id) < shards {
			ids = append(ids, id)
		}
	}
	return ids
}
