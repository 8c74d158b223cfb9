package broker

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// idsInShardZero returns n client identifiers of shard 0.
func idsInShardZero(n int) (ids []string) {
	for i := 0; len(ids) < n; i++ {
		if id := fmt.Sprint("device", i); sessionstore.ShardOf(id) == 0 {
			ids = append(ids, id)
		}
	}
	return ids
}

// newPartlyLoaded returns an owner that has just opened shard 0 with n stored sessions, and does
// not load them in the background. Each subscribes to cmd/ID and to all/#.
func newPartlyLoaded(t *testing.T, n int) (*sessionOwner, []string) {
	h, ids := newOwner(t), idsInShardZero(n)
	s, none := h.sessions.Shard(0), sessionstore.CommitWaiters{}
	for _, id := range ids {
		sid := s.NewSession()
		s.Head(none, sid, &session.Snapshot{ClientID: id, Version: mqtt.V5, Expiry: session.Never})
		s.Subscribe(none, sid, "cmd/"+id, &session.SubOptions{QoS: 1}, "")
		s.Subscribe(none, sid, "all/#", &session.SubOptions{QoS: 1}, "")
	}
	if err := h.Shards.waitForCommits(t.Context()); err != nil {
		t.Fatal(err)
	}
	h.Shards.Close([]*sessionstore.Shard{s}, nil)
	h.Shards.loader.running = true
	h.open(0)
	return h, ids
}

func TestShardServesBeforeItIsLoaded(t *testing.T) {
	for _, stored := range []int{200, 5000} {
		h, ids := newPartlyLoaded(t, stored)
		expectLoaded := func(after string, want uint64) {
			t.Helper()
			if got := h.Shards.loader.loaded.Load(); got != want {
				t.Errorf("%d of %d sessions were read after %s, want %d", got, stored, after, want)
			}
		}
		expectLoaded("opening", 64)
		h.resume(ids[stored-1])
		expectLoaded("a CONNECT", 65)
		h.dial(t, mqtt.V5, "backend", nil).publish(mqtt.Publish{Topic: []byte("cmd/" + ids[100]), QoS: 1, PacketID: 1, Payload: []byte("1")})
		expectLoaded("a command", 66)
		h.resume(ids[100]).expectPayloads("1")
		if h.Directory.Client(ids[101], 1) == nil {
			t.Error("an operator does not find an unloaded session")
		}
	}
}

// Each session gets a postponed message once and in order, whenever it is loaded.
func TestMessageForManyUnloadedSessions(t *testing.T) {
	h, ids := newPartlyLoaded(t, 1000)
	backend := h.dial(t, mqtt.V5, "backend", nil)
	for i, name := range []string{"all/x", "cmd/" + ids[900], "all/y"} {
		backend.write((&mqtt.Publish{Topic: []byte(name), QoS: 1, PacketID: uint16(i + 1), Payload: fmt.Append(nil, i)}).Append(nil, mqtt.V5))
	}
	backend.quiet() // no PUBACK yet
	if got := h.Shards.loader.loaded.Load(); got > 200 {
		t.Errorf("the event loop has read %d sessions", got)
	}
	h.resume(ids[900]).expectPayloads("0", "1", "2")
	h.Shards.loadInBackground()
	backend.expectAcks(3)
	h.Shards.Close([]*sessionstore.Shard{h.sessions.Shard(0)}, nil)
	h.open(0)
	for _, id := range ids[:900] {
		if got := h.Directory.Client(id, 9).Messages; len(got) != 2 || got[0].Topic != "all/x" || got[1].Topic != "all/y" {
			t.Fatalf("%s has stored %v", id, got)
		}
	}
}

func TestPlannedMoveCompletesPostponedMessage(t *testing.T) {
	h, _ := newPartlyLoaded(t, 200)
	backend := h.dial(t, mqtt.V5, "backend", nil)
	backend.write((&mqtt.Publish{Topic: []byte("all/x"), QoS: 1, PacketID: 1}).Append(nil, mqtt.V5))
	backend.quiet()
	shards := []*sessionstore.Shard{h.sessions.Shard(0)}
	h.Shards.Pause(shards)
	h.Shards.Close(shards, nil)
	backend.expectAcks(1)
}

func TestPostponedMessageFailsWithItsShard(t *testing.T) {
	h, _ := newPartlyLoaded(t, 200)
	backend := h.dial(t, mqtt.V5, "backend", nil)
	backend.write((&mqtt.Publish{Topic: []byte("all/x"), QoS: 1, PacketID: 1}).Append(nil, mqtt.V5))
	backend.quiet()
	h.Shards.Close([]*sessionstore.Shard{h.sessions.Shard(0)}, nil)
	if last, _ := backend.closed(); last.Type == mqtt.PUBACK {
		t.Error("a message that most sessions lack was acknowledged")
	}
}

// Idle connections wait for their turn, and get their PINGRESP meanwhile. Input, a delivery and a
// close do not wait.
func TestConnectionsWithTrafficAreReattachedFirst(t *testing.T) {
	h := newOwnerWith(t, func(*Broker) SessionOwners { return new(localOwners) })
	ids := idsInShardZero(4)
	var devices []*peer
	for _, id := range ids {
		devices = append(devices, h.dial(t, mqtt.V5, id, func(c *mqtt.Connect) {
			keep(c)
			c.HasWill, c.Will = true, mqtt.Will{Topic: []byte("gone"), Payload: []byte(id)}
		}))
	}
	devices[0].subscribe("cmd", 1)
	backend := h.dial(t, mqtt.V5, "backend", nil)
	backend.subscribe("gone", 0)
	occupyWindow := func(n int) {
		for _, l := range h.loops {
			l.Do(func(turn *netpoll.Turn) {
				q := h.worker(turn).reattachQueueOf(&connectionTracker{clientID: ids[0]})
				q.active += n
				q.schedule()
			})
		}
	}
	occupyWindow(idleReattachWindow)
	h.open(h.shut(ids[0]))
	h.awaitBulkTasks(nil)
	devices[3].quiet()
	backend.publish(mqtt.Publish{Topic: []byte("cmd"), QoS: 1, PacketID: 1, Payload: []byte("1")})
	devices[0].expectPayloads("1")
	devices[3].publish(mqtt.Publish{Topic: []byte("status"), QoS: 1, PacketID: 1}) // needs no owner
	devices[1].subscribe("status", 0)
	_ = devices[2].c.Close()
	backend.expectPayloads(ids[2])
	if got := h.Count(Reattached); got != 3 {
		t.Errorf("%d connections were reattached out of turn, want 3", got)
	}
	occupyWindow(-idleReattachWindow)
	h.until("the idle connection is reattached", func() bool { return h.Count(Reattached) == 4 })
}
