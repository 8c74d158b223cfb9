package sessionstore

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Messages that are delivered session by session enter the log once.
func TestInterleavedMessagesAreStoredOnce(t *testing.T) {
	w := newStored(t, vfs.NewCrashableMem())
	s := w.set.Shard(testShard)
	var batch [3]*message.Message
	for i := range batch {
		batch[i] = (&message.Message{Topic: []byte("t"), QoS: 1}).KeepWith(fmt.Append(nil, "payload", i))
	}
	s.Atomically(batch[0], func() bool {
		for i := range 20 {
			sid, last := s.NewSession(), uint64(0)
			s.Head(CommitWaiters{}, sid, &session.Snapshot{ClientID: fmt.Sprint(i), Version: mqtt.V5, Expiry: 9})
			for _, m := range batch {
				last, _ = s.Keep(CommitWaiters{Interleaved: true}, sid, last, &session.SnapshotMessage{QoS: 1, Message: m}, nil, nil)
			}
		}
		return true
	})
	w.settle()
	log := bytes.Join(w.logs[testShard].entries, nil)
	for _, m := range batch {
		if n := bytes.Count(log, m.Payload); n != 1 {
			t.Errorf("the log has %d copies of %s, want 1", n, m.Payload)
		}
		if m.Release(); m.Kept() {
			t.Error("a message is still referenced")
		}
	}
}
