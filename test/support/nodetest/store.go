package nodetest

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// IdleScheduler is a queues.PumpScheduler without consumers.
type IdleScheduler struct{}

func (IdleScheduler) Lag() time.Duration { return 0 }

func (IdleScheduler) Wake(*queues.Partition) {}

func (IdleScheduler) ConsumerLost(*queues.Consumer) {}

func (IdleScheduler) QueueOpened(*queues.Queue) {}

// LogLines collects log output.
type LogLines struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *LogLines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *LogLines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// RetainedVisitor is a callback that receives only the retained messages of a store.
type RetainedVisitor func(m *message.Message)

func (v RetainedVisitor) Session(uint64, *session.Snapshot) error { return nil }

func (v RetainedVisitor) Retained(m *message.Message, _ uint64) error { v(m); return nil }

func (v RetainedVisitor) Posted(_ sessionstore.OutboxOrigin, _ uint64, _ uint16, m *message.Message, _ sessionstore.OutboxRank) {
	m.Release()
}

// WithStore opens a node's storage without starting the node, calls f, and closes the storage with
// all data on disk.
func WithStore(t testing.TB, cfg *config.Config, f func(s *storage.Storage)) {
	t.Helper()
	s, err := OpenStore(t.Context(), cfg, IdleScheduler{})
	if err != nil {
		t.Fatal(err)
	}
	f(s)
	for set := s.Sessions.Set; !set.Idle(); {
		set.FlushDirty()
		time.Sleep(time.Millisecond)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func (t *DiskRig) ExpectPurged(id string, want int) {
	t.Helper()
	if got, found, err := t.Node.Internals().Broker.PurgeSession(t.Context(), id); got != want || !found || err != nil {
		t.Fatalf("the purge has deleted %d messages, want %d (found: %v, error: %v)", got, want, found, err)
	}
}
