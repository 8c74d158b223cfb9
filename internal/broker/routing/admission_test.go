package routing

import (
	"errors"
	"log/slog"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// Every failure on a peer is either retried or reported to the message's waiter, for each
// combination of destinations.
func TestRemoteFailureIsNotDiscarded(t *testing.T) {
	const shard = 1 << 3
	group := []broker.SharedGroupKey{{Group: "g", Filter: "t"}}
	refused, unknown := forwardResult{unknown: true, refused: true}, forwardResult{unknown: true}
	outbox, will := outgoingMessage{origin: sessionstore.OutboxOrigin{Seq: 1}}, outgoingMessage{lastAttempt: true}
	for name, c := range map[string]struct {
		sent    unackedForward
		retain  bool
		result  forwardResult
		fails   bool
		retries uint64
		backoff bool
	}{
		"session":                {sent: unackedForward{shards: shard}, result: refused, fails: true, backoff: true},
		"session and group":      {sent: unackedForward{shards: shard, sharedGroups: group}, result: refused, fails: true, backoff: true},
		"group":                  {sent: unackedForward{sharedGroups: group}, result: refused, fails: true, backoff: true},
		"retained and group":     {sent: unackedForward{sharedGroups: group}, retain: true, result: refused, fails: true, backoff: true},
		"retained store is full": {retain: true, result: forwardResult{notRetained: true}, fails: true, backoff: true},
		"shard is lost":          {sent: unackedForward{shards: shard, sharedGroups: group}, result: forwardResult{left: shard, unknown: true}, retries: 2},
		"member is lost":         {sent: unackedForward{sharedGroups: group}, result: unknown, retries: 1},
		"outbox":                 {sent: unackedForward{outgoingMessage: outbox, shards: shard}, result: refused, fails: true, backoff: true},
		"will for a group":       {sent: unackedForward{outgoingMessage: will, sharedGroups: group}, result: refused, retries: 1, backoff: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, node, pub := untimed(), &peerNode{number: 2}, new(resultRecorder)
			n.groups.busy = true // keeps the goroutine that searches for members from starting
			c.sent.m, c.sent.to, c.sent.needsResult = newTestMessage("1", pub).m, pub, true
			m := &message.Message{Topic: []byte("t"), Retain: c.retain}
			node.out.sent.reset()
			node.out.sent.add(c.sent)
			r := frameReader{wire.Decoder{Rest: c.result.append(nil)}}
			result := r.readResult()
			if !reflect.DeepEqual(result, c.result) {
				t.Fatalf("%s: %+v was decoded as %+v", name, c.result, result)
			}
			n.handleResult(node, 1, result)
			if len(pub.errs) != 1 || isLost(pub.errs[0]) != c.fails || n.Waiting() != c.retries {
				t.Errorf("%s: results %v with %d retries, want failure %t with %d", name, pub.errs, n.Waiting(), c.fails, c.retries)
			}
			if n.backoff.rejects(m) != c.backoff || n.backoff.rejects(&message.Message{Topic: []byte("other")}) {
				t.Errorf("%s: rejected topics are %v", name, n.backoff.topics)
			}
			if time.Sleep(backoffTime + time.Millisecond); n.backoff.rejects(m) {
				t.Errorf("%s: the topic is still rejected", name)
			}
		})
	}
}

// Low disk space on a peer causes only the messages that the peer would have to store to be
// rejected, and messages for a shard that has no owner.
func TestLowDiskOnPeerRejects(t *testing.T) {
	n := newPeerNodes(slog.New(slog.DiscardHandler))
	n.b = new(broker.Broker)
	low, healthy := &peerNode{number: 2}, &peerNode{number: 3}
	n.all.Store(&[]*peerNode{low, healthy})
	low.out.serves.Store(1 << 2)
	healthy.out.serves.Store(1 << 3)
	n.shards[2].change("session", 1)
	n.shards[3].change("elsewhere", 1)
	n.shards[4].change("here", 1)
	n.shards[5].change("ownerless", 1)
	n.localShards = func() uint64 { return 1 << 4 }
	w := &forwardingWorker{n: n}
	for _, isLow := range []bool{true, false} {
		n.handleDiskState(low, isLow)
		for _, c := range []struct {
			topic, payload   string
			retain, needsLow bool
		}{
			{"session", "x", false, true}, {"nobody", "x", true, false},
			{"elsewhere", "x", false, false}, {"nobody", "x", false, false}, {"session", "", true, false},
			{"here", "x", false, false}, {"ownerless", "x", false, true},
		} {
			err := w.CheckPeers(&message.Message{Topic: []byte(c.topic), Payload: []byte(c.payload), Retain: c.retain, QoS: 1})
			if want := isLow && c.needsLow; (err != nil) != want || want && !errors.Is(err, sessionstore.ErrFull) {
				t.Errorf("low disk %t, %+v: %v", isLow, c, err)
			}
		}
	}
}

func TestRetainedNeedsSpaceOnMostNodes(t *testing.T) {
	n := newPeerNodes(slog.New(slog.DiscardHandler))
	n.b = new(broker.Broker)
	peers := []*peerNode{{number: 2}, {number: 3}, {number: 4}, {number: 5}}
	n.all.Store(&peers)
	for i, want := range []error{nil, nil, sessionstore.ErrFull, sessionstore.ErrFull} {
		n.handleDiskState(peers[i], true)
		if err := (&forwardingWorker{n: n}).CheckPeers(&message.Message{Topic: []byte("t"), Payload: []byte("x"), Retain: true, QoS: 1}); err != want {
			t.Errorf("%d of 5 disks are low: got %v, want %v", i+1, err, want)
		}
	}
}
