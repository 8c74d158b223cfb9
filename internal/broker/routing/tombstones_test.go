package routing

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

func clearing(topic string) *message.Message {
	return &message.Message{Topic: []byte(topic), Retain: true}
}

// A tombstone is deleted only if all nodes have it.
func TestAgreedTombstonesAreDeleted(t *testing.T) {
	var nodes [2]*PeerNodes
	for i := range nodes {
		nodes[i] = newPeerNodes(slog.New(slog.DiscardHandler))
		nodes[i].b, nodes[i].self = new(broker.Broker), uint64(i+1)
	}
	here, there := nodes[0], nodes[1]
	keep := func() error { return nil }
	retain := func(m *message.Message) (version uint64) {
		for _, n := range nodes {
			if err := n.Retain(m, 0, &version, keep); err != nil {
				t.Fatal(err)
			}
		}
		return version
	}
	value := clearing("kept")
	value.Payload = []byte("x")
	retain(value)
	upTo := uint64(0)
	for i := range 1000 {
		upTo = retain(clearing(fmt.Sprint("cleared/", i)))
	}
	later := retain(clearing("cleared later"))
	again := clearing("cleared/7")
	again.Payload = []byte("x")
	mine, theirs := here.retained.clearedBy(upTo), there.retained.clearedBy(upTo)
	version := retain(again) // the topic changes while the nodes exchange digests
	here.forgetTombstones(mine, []*tombstoneDigests{theirs})
	// Simulate topics that change after the round has listed them.
	for _, topic := range []string{"kept", "cleared later", "cleared/7"} {
		if here.retained.bucket(hashOf([]byte(topic))).forgetBy(topic, upTo) {
			t.Errorf("%s is forgotten", topic)
		}
	}
	left := map[string]uint64{}
	for i := range here.retained {
		for topic, v := range here.retained[i].versions {
			left[topic] = v
		}
	}
	if left["cleared later"] != later || left["cleared/7"] != version || left["kept"] == 0 {
		t.Errorf("what is newer is forgotten: %v", left)
	}
	// Tombstones in the same bucket as a changed topic are kept until the next round.
	if shares := 1000 / buckets * 4; len(left) > 3+shares {
		t.Errorf("%d topics are left", len(left))
	}
}

// A cluster of one node has no link that would drive the rounds.
func TestOnlyNodeDeletesOldTombstones(t *testing.T) {
	n, others := untimed(), []uint64{2}
	n.b, n.self = new(broker.Broker), 1
	n.SetPeerLister(func() []uint64 { return others })
	m, version := clearing("expired"), uint64(0)
	m.Payload = []byte("x")
	if err := n.Retain(m, 0, &version, func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	n.Expired(m.Topic)
	n.connects.ahead += (tombstoneSyncTime + settleTime).Microseconds()
	if n.ForgetUnsharedTombstones(); n.tombstones.mine != nil {
		t.Error("a round has begun although another node may need the tombstone")
	}
	others = nil
	n.ForgetUnsharedTombstones()
	for began := time.Now(); n.RetainedVersion(m.Topic) != 0; time.Sleep(time.Millisecond) {
		if time.Since(began) > 10*time.Second {
			t.Fatal("the tombstone stays")
		}
	}
}

// New versions are higher than the versions on disk, even if the wall clock was set back.
func TestVersionsIncreaseAfterClockIsSetBack(t *testing.T) {
	before, after := &PeerNodes{self: 1, connects: connectionSequencer{began: time.Now()}}, &PeerNodes{self: 1, connects: connectionSequencer{began: time.Now(), ahead: -time.Hour.Microseconds()}}
	m, old, now := clearing("a"), uint64(0), uint64(0)
	m.Payload = []byte("x")
	keep := func() error { return nil }
	if err := before.Retain(m, 0, &old, keep); err != nil {
		t.Fatal(err)
	}
	if !after.Restored(m, old) {
		t.Fatal("what the disk has is not known")
	}
	if err := after.Retain(clearing("a"), 0, &now, keep); err != nil {
		t.Fatal(err)
	}
	if err := before.Retain(clearing("a"), 0, &now, keep); err != nil {
		t.Errorf("version %d is not newer than %d: %v", now, old, err)
	}
	if err := after.Retain(m, 0, &old, keep); !errors.Is(err, broker.ErrOlder) {
		t.Errorf("a cleared topic takes an old value: %v", err)
	}
}
