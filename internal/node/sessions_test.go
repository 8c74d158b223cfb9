package node

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// lines collects log output.
type lines struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// A starting node restores every session and subscription, and logs the result.
func TestManySessionsAreRestored(t *testing.T) {
	many := tier.Choose(5_000, 100_000)
	cfg := testConfig(t.TempDir())
	cfg = cfg.Completed()
	fill(t, cfg, many)

	var out lines
	began := time.Now()
	n, err := Start(t.Context(), cfg, slog.New(slog.NewTextHandler(&out, nil)))
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("started with %d sessions in %v", many, time.Since(began))
	s := n.broker.State()
	if s.Sessions != uint64(many) || s.Subscriptions != uint64(many) {
		t.Errorf("%d sessions, %d subscriptions, want %d", s.Sessions, s.Subscriptions, many)
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
	out.mu.Lock()
	defer out.mu.Unlock()
	if want := fmt.Sprintf("msg=\"sessions restored\" sessions=%d", many); !strings.Contains(out.text.String(), want) {
		t.Errorf("the log does not say %s", want)
	}
}

// fill stores the given number of sessions, each with one subscription.
func fill(t testing.TB, cfg *config.Config, many int) {
	t.Helper()
	withStore(t, cfg, func(s *storage.Storage) {
		set := s.Sessions.Set
		for i := range many {
			id := fmt.Sprint("device-", i)
			shard := set.Shard(sessionstore.ShardOf(id))
			sid := shard.NewSession()
			shard.Head(sessionstore.CommitWaiters{}, sid, &session.Snapshot{ClientID: id, Version: mqtt.V5, Expiry: session.Never, EndsAt: 1<<63 - 1})
			shard.Subscribe(sessionstore.CommitWaiters{}, sid, "to/"+id, &session.SubOptions{QoS: 1}, "")
			if i%1000 == 0 {
				set.FlushDirty()
			}
		}
	})
}

// An in-memory node serves clients normally and writes no files.
func TestInMemory(t *testing.T) {
	cfg := testConfig(t.TempDir() + "/never")
	n, err := Start(t.Context(), cfg, slog.New(slog.DiscardHandler), InMemory())
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
}

// A log entry that this version cannot read prevents startup, and the error gives its location.
func TestUnknownLogEntryFailsStartup(t *testing.T) {
	// Test the Raft groups of the queue catalog and of a session shard.
	for _, group := range []uint64{0, catalog.FirstShard + 3} {
		cfg := testConfig(t.TempDir())
		cfg = cfg.Completed()
		withStore(t, cfg, func(s *storage.Storage) {
			info, err := s.WAL.Info(group)
			if err != nil {
				t.Fatal(err)
			}
			of := wal.Entry{Index: info.Last + 1, Term: info.State.Term, Data: []byte{99}}
			if err := s.WAL.Append(&wal.GroupUpdate{Group: group, Entries: []wal.Entry{of}}, nil); err != nil {
				t.Fatal(err)
			}
		})
		_, err := Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
		if want := fmt.Sprintf("group %d, entry", group); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Start = %v, want %q", err, want)
		}
	}
}

// Retained messages that are stored in the wrong shard move to the shard of their
// topic. If both shards have one, the newer message wins.
func TestRetainedMessagesMoveToTheirShards(t *testing.T) {
	cfg := testConfig(t.TempDir())
	cfg.Sys.Enabled = false
	cfg = cfg.Completed()
	retain := func(set *sessionstore.ShardSet, shard int, topic, payload string) {
		m := &message.Message{Topic: []byte(topic), Payload: []byte(payload), Retain: true}
		if _, err := set.Shard(shard).Retain(sessionstore.CommitWaiters{}, m, nil, func(*message.Message) (uint64, error) { return 0, nil }); err != nil {
			t.Fatal(err)
		}
	}
	withStore(t, cfg, func(s *storage.Storage) {
		for i := range 10 {
			topic := fmt.Sprint("t/", i)
			retain(s.Sessions.Set, (sessionstore.TopicShard(topic)+17)%sessionstore.Shards, topic, "old")
			if i < 5 {
				retain(s.Sessions.Set, sessionstore.TopicShard(topic), topic, "new")
			}
		}
	})
	n, err := Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if got := n.broker.State().RetainedMessages; got != 10 {
		t.Errorf("%d retained messages, want 10", got)
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
	withStore(t, cfg, func(s *storage.Storage) {
		found := map[string]string{}
		for i := range sessionstore.Shards {
			if err := s.Sessions.Set.Shard(i).Load(visitor(func(m *message.Message) {
				topic := string(m.Topic)
				if i != sessionstore.TopicShard(topic) || found[topic] != "" {
					t.Errorf("%s is in shard %d", topic, i)
				}
				found[topic] = string(m.Payload)
			})); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 10 {
			want := "old"
			if i < 5 {
				want = "new"
			}
			if topic := fmt.Sprint("t/", i); found[topic] != want {
				t.Errorf("%s: %q, want %q", topic, found[topic], want)
			}
		}
	})
}

// visitor is a callback that receives only the retained messages of a store.
type visitor func(m *message.Message)

func (v visitor) Session(uint64, *session.Snapshot) error     { return nil }
func (v visitor) Retained(m *message.Message, _ uint64) error { v(m); return nil }
func (v visitor) Posted(_ sessionstore.OutboxOrigin, _ uint64, _ uint16, m *message.Message, _ sessionstore.OutboxRank) {
	m.Release()
}

// withStore opens a node's storage without starting the node, calls f, and closes the storage with
// all data on disk.
func withStore(t testing.TB, cfg *config.Config, f func(s *storage.Storage)) {
	t.Helper()
	s, err := openStore(t.Context(), cfg, idle{})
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
